// Polls the plugin and renders its reports. Cluster text enters the page only as text nodes.

const PAUSE_MS = 1000;
const MAX_PROBLEMS = 20;
const MAX_MOVES = 8;

const byId = (id) => document.getElementById(id);
let explained = null;

function element(tag, className, ...children) {
  const created = document.createElement(tag);
  created.className = className;
  created.append(...children);
  return created;
}

// Leaves an unchanged section alone, so that focus and selection survive.
function fill(id, children, whenEmpty) {
  const next = byId(id).cloneNode();
  next.append(...(children.length ? children : [element(next.tagName === "UL" ? "li" : "p", "quiet", whenEmpty)]));
  if (!next.isEqualNode(byId(id))) byId(id).replaceWith(next);
}

function link(target) {
  const button = element("button", "link", target);
  button.dataset.target = target;
  return button;
}

function problem({ severity, reason, object, message, fix }) {
  const [, kind, name, rest] = object.match(/^(Service|Address) (\S+)(.*)$/) ?? [];
  return element("li", severity.toLowerCase(),
    element("strong", "", `${severity}: ${reason}`), " ",
    ...(kind ? [`${kind} `, link(name), rest] : [object]),
    element("div", "", message),
    fix ? element("div", "quiet", `Fix: ${fix}`) : "");
}

function card(name, state, isHealthy, addresses) {
  const row = ({ address, services, node, bgp }) =>
    element("li", "",
      element("code", "", address, bgp?.nodes?.includes(name) ? element("span", "quiet", node === name ? " owner, BGP" : " BGP") : ""),
      element("span", "", ...services.map(link)));
  const box = element("article", isHealthy ? "" : "unhealthy",
    element("h3", "", name, element("span", "quiet", state)),
    element("ul", "", ...(addresses.length ? addresses.map(row) : [element("li", "quiet", "No addresses")])));
  box.dataset.node = name;
  return box;
}

function nodeCards({ nodes, addresses }) {
  const serves = (name, { node, bgp }) => node === name || bgp?.nodes?.includes(name);
  const cards = nodes.map(({ name, state, speakerReady, awaitsBgpSession }) => {
    const words = speakerReady === false ? [...state, awaitsBgpSession ? "speaker not ready" : "speaker down"] : state;
    return card(name, words.join(", "), words.join() === "Ready", addresses.filter((address) => serves(name, address)));
  });
  const rest = addresses.filter((address) => !nodes.some(({ name }) => serves(name, address)));
  const unknown = rest.filter(({ bgp }) => bgp?.nodes === null);
  const lost = rest.filter(({ bgp }) => bgp?.nodes !== null);
  if (unknown.length) cards.push(card("BGP", "nodes unknown", true, unknown));
  if (lost.length) cards.push(card("Not announced", "", false, lost));
  return cards;
}

function session({ node, peer, address, state, routes, nextHops, bfd, lastError }) {
  const facts = [state, `routes: ${routes}`, nextHops && `next hops: ${nextHops.join(" ")}`, bfd && `BFD ${bfd}`];
  const isUp = state === "Established";
  return element("li", isUp ? "" : "error",
    element("strong", "", `${node} to ${peer}`), " ", element("code", "quiet", address), " ", facts.filter(Boolean).join(", "),
    lastError ? element("div", isUp ? "quiet" : "", `Last error (${lastError.reason}): ${lastError.message}`) : "",
    lastError && !isUp ? element("div", "quiet", `Fix: ${lastError.fix}`) : "");
}

function controlPlane({ addresses, nodes }) {
  const owner = ({ address, owners }) =>
    element("li", "", link(address), owners ? ` on ${owners.join(", ") || "no node"}` : " on an unknown node");
  const member = ({ name, podState, apiServerHealthy, peers }) => {
    const health = peers === null ? "" : `, API server ${apiServerHealthy ? "healthy" : "unhealthy"}, peers: ${peers}`;
    return element("li", podState === "Ready" && apiServerHealthy ? "" : "warning",
      element("strong", "", name), " ", element("span", "quiet", `Pod ${podState}${health}`));
  };
  return [...addresses.map(owner), ...nodes.map(member)];
}

function pool({ name, addresses, capacity }) {
  const families = [["IPv4", capacity?.ipv4], ["IPv6", capacity?.ipv6]].filter(([, counts]) => counts?.total);
  const bars = families.map(([family, { total, assigned, reserved, quarantined }]) => {
    const used = assigned + reserved + quarantined;
    const meter = Object.assign(element("meter", ""), { max: total, value: used, high: total * 0.9, optimum: 0 });
    return element("label", "", meter, `${used} of ${total < 1e7 ? total : total.toExponential(0)} ${family}`);
  });
  return element("li", "", element("strong", "", name), " ", element("code", "quiet", addresses.join(", ")), ...bars);
}

function move({ address, node, lastMove: { at, from, reason } }) {
  return element("li", "",
    element("time", "quiet", new Date(at).toLocaleString()), " ", link(address),
    `${from ? ` from ${from}` : ""} to ${node ?? "no node"} (${reason})`);
}

function render(status) {
  const problems = status.findings.slice(0, MAX_PROBLEMS).map(problem);
  const more = status.findings.length - MAX_PROBLEMS;
  if (more > 0) problems.push(element("li", "quiet", `${more} more; see kubectl ferrolb status -o wide`));
  fill("problems", problems, "No problems found");
  byId("control-plane").parentElement.hidden = !status.controlPlane;
  if (status.controlPlane) fill("control-plane", controlPlane(status.controlPlane), "No pods");
  byId("bgp").parentElement.hidden = !status.bgpSessions;
  if (status.bgpSessions) fill("bgp", status.bgpSessions.map(session), "No sessions");
  fill("nodes", nodeCards(status), "No nodes");
  fill("pools", status.pools.map(pool), "No pools");
  const moved = status.addresses.filter(({ lastMove }) => lastMove);
  moved.sort((one, other) => new Date(other.lastMove.at) - new Date(one.lastMove.at));
  fill("moves", moved.slice(0, MAX_MOVES).map(move), "No moves");
}

async function get(path) {
  const response = await fetch(path);
  const text = await response.text();
  if (!response.ok) throw new Error(text);
  return text;
}

function setText(id, text) {
  if (byId(id).textContent !== text) byId(id).textContent = text;
}

async function explain() {
  const target = explained;
  // The prefix keeps a namespace named "svc" from being read as a kind.
  const path = target.includes("/") ? `service/${target}` : target;
  const text = await get(`explain/${path}`).catch((error) => error.message);
  if (target === explained) setText("explanation", text);
}

async function refresh() {
  try {
    render(JSON.parse(await get("status")));
    setText("state", "Live");
    document.body.classList.remove("stale");
  } catch (error) {
    setText("state", `Not up to date: ${error.message}`);
    document.body.classList.add("stale");
  }
  if (byId("details").open) await explain();
}

document.addEventListener("click", ({ target }) => {
  if (!target.dataset?.target) return;
  explained = target.dataset.target;
  setText("subject", explained);
  setText("explanation", "Loading");
  byId("details").showModal();
  explain();
});

for (;;) {
  const started = performance.now();
  if (!document.hidden) await refresh();
  // A large cluster is polled less often.
  const pause = Math.min(Math.max(PAUSE_MS, 2 * (performance.now() - started)), 10 * PAUSE_MS);
  await new Promise((resolve) => setTimeout(resolve, pause));
}
