//! Drives headless Chromium in one of a lab's network namespaces, which have no route to the internet.

use std::process::Command;

use anyhow::{Context, Result, ensure};
use ferrolb_tests::lab::netns::Netns;
use ferrolb_tests::lab::process::{Launch, Process};
use ferrolb_tests::lab::{Lab, eventually};
use ferrolb_tests::timeouts::RECONCILE;
use serde_json::{Value, json};

const DRIVER: &str = "http://127.0.0.1:9515";

/// A WebDriver session. The lab ends its processes.
pub(crate) struct Browser {
    netns: Netns,
    session: String,
    _driver: Process,
}

impl Browser {
    pub(crate) async fn start(lab: &Lab, netns: &Netns) -> Result<Self> {
        let driver = Launch::new("chromedriver", netns, "chromedriver").args(["--port=9515"]);
        let driver = driver.env("HOME", lab.home().path("browser")).start(lab.home())?;
        let status = format!("{DRIVER}/status");
        eventually(RECONCILE, "chromedriver listens", async || {
            netns.exec("curl", &["-sf", &status])
        })
        .await?;
        let args = [
            "--headless",
            // Labs run as root, where Chromium's sandbox is unavailable.
            "--no-sandbox",
            "--disable-gpu",
            "--disable-background-networking",
            "--disable-component-update",
            "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
            "--window-size=1200,760",
            &format!("--user-data-dir={}", lab.home().path("browser").display()),
        ];
        let capabilities = json!({"capabilities": {"alwaysMatch": {"goog:chromeOptions": {"args": args}}}});
        let session = request(netns, &format!("{DRIVER}/session"), Some(&capabilities))?;
        Ok(Self {
            netns: netns.clone(),
            session: format!(
                "{DRIVER}/session/{}",
                session["sessionId"].as_str().context("no session")?
            ),
            _driver: driver,
        })
    }

    fn send(&self, command: &str, body: &Value) -> Result<Value> {
        request(&self.netns, &format!("{}/{command}", self.session), Some(body))
    }

    pub(crate) fn open(&self, url: &str) -> Result<()> {
        self.send("url", &json!({"url": url})).map(drop)
    }

    pub(crate) fn evaluate(&self, expression: &str) -> Result<Value> {
        self.send(
            "execute/sync",
            &json!({"script": format!("return {expression}"), "args": []}),
        )
    }

    pub(crate) async fn shows(&self, selector: &str, text: &str) -> Result<()> {
        eventually(RECONCILE, &format!("{selector} shows {text}"), async || {
            let output = self.evaluate(&format!("document.querySelector({selector:?}).innerText"))?;
            ensure!(
                output.as_str().is_some_and(|output| output.contains(text)),
                "it shows {output}"
            );
            Ok(())
        })
        .await
    }

    /// Finding and clicking are two requests, between which a live page can replace the element.
    pub(crate) fn click(&self, selector: &str) -> Result<()> {
        let click = || self.send_to(selector, "click", &json!({}));
        match click() {
            Err(error) if error.to_string().contains("stale element reference") => click(),
            result => result,
        }
    }

    pub(crate) fn type_text(&self, selector: &str, text: &str) -> Result<()> {
        self.send_to(selector, "value", &json!({"text": text}))
    }

    fn send_to(&self, selector: &str, command: &str, body: &Value) -> Result<()> {
        let found = self.send("element", &json!({"using": "css selector", "value": selector}))?;
        let id = found
            .as_object()
            .and_then(|fields| fields.values().next()?.as_str());
        let id = id.context("no element")?;
        self.send(&format!("element/{id}/{command}"), body).map(drop)
    }

    /// Saves a screenshot in a color scheme, and returns the page's background color.
    pub(crate) fn screenshot(&self, lab: &Lab, scheme: &str, name: &str) -> Result<Value> {
        let features = json!({"features": [{"name": "prefers-color-scheme", "value": scheme}]});
        self.send(
            "goog/cdp/execute",
            &json!({"cmd": "Emulation.setEmulatedMedia", "params": features}),
        )?;
        let encoded = request(&self.netns, &format!("{}/screenshot", self.session), None)?;
        let path = lab.home().path("screenshot.base64");
        std::fs::write(&path, encoded.as_str().context("no image")?)?;
        let image = Command::new("base64").arg("--decode").arg(path).output()?;
        std::fs::write(lab.home().logs().join(format!("{name}.png")), image.stdout)?;
        self.evaluate("getComputedStyle(document.body).backgroundColor")
    }
}

fn request(netns: &Netns, url: &str, body: Option<&Value>) -> Result<Value> {
    let body = body.map(Value::to_string);
    let mut arguments = vec!["-sS", "--max-time", "180", url];
    arguments.extend(body.iter().flat_map(|body| ["--json", body]));
    let mut response: Value = serde_json::from_str(&netns.exec("curl", &arguments)?)?;
    ensure!(response["value"].get("error").is_none(), "{url}: {response}");
    Ok(response["value"].take())
}
