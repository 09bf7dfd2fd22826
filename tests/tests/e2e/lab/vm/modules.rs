//! A whole lab inside the guest. Like a hosted CI runner, the guest has loaded none of the modules that a lab uses.

use std::env;

use anyhow::{Result, ensure};
use ferrolb_tests::lab::Lab;

/// Selects the test that runs in the guest.
const HYPERVISOR_TEST: &str = "lab::datapath::networks::a_stateful_firewall_a_forward_policy";

/// The guest's shell does not inherit the environment.
const VARIABLES: [&str; 7] = [
    "PATH",
    "HOME",
    "CARGO_MANIFEST_DIR",
    "FERROLB_ARTIFACTS",
    "FERROLB_LAB_LEAN",
    "FERROLB_ROW",
    "GOGC",
];

/// A lab writes its logs beside its artifacts. These stay in memory until the end, because 9p is slow.
const RUN_TEST: &str = r#"
    ln -s "$FERROLB_ARTIFACTS" /run/artifacts
    FERROLB_ARTIFACTS=/run/artifacts "$program" "$test" --nocapture
    cp -r /run/lab-logs "$logs/guest" || true"#;

#[tokio::test(flavor = "multi_thread")]
async fn the_preflight_prepares_a_stock_kernel_for_the_hypervisor_test() -> Result<()> {
    let lab = Lab::builder()
        .bare_nodes(1)
        .guest_in_virtual_time()
        .start()
        .await?;
    let guest = lab.node("n1")?;
    let mut variables = vec![
        format!("program={}", env::current_exe()?.display()),
        format!("test={HYPERVISOR_TEST}"),
        format!("logs={}", lab.home().logs().display()),
    ];
    variables.extend(
        VARIABLES
            .iter()
            .filter_map(|name| Some(format!("{name}={}", env::var(name).ok()?))),
    );
    let run = |script: &str| {
        let arguments = variables.iter().map(String::as_str).chain(["sh", "-c", script]);
        guest.exec("env", &Vec::from_iter(arguments))
    };
    let is_loaded = || run("cat /proc/modules").map(|modules| modules.contains("br_netfilter"));

    ensure!(!is_loaded()?, "the guest booted with br_netfilter");
    run(r#""$FERROLB_ARTIFACTS/xtask" preflight"#)?;
    ensure!(is_loaded()?, "the preflight did not load br_netfilter");

    let output = run(RUN_TEST)?;
    println!("{output}");
    ensure!(
        output.contains("test result: ok. 1 passed"),
        "{HYPERVISOR_TEST} did not pass in the guest"
    );
    Ok(())
}
