// Keeps the page current, and says so when it is not. `live.rs` is the other side.

const EVERY_MS = 2_000;
/** For the count alone: on a page without live content, and in a hidden tab. */
const PULSE_EVERY_MS = 15_000;
/** After a large answer the next one waits, so that an open page takes about this much. */
const BYTES_PER_SECOND = 1_500;
const SLOWEST_MS = 6_000;
/** A page turns grey when an answer takes longer than the first, and asks again after the second. */
const [LATE_MS, TIMEOUT_MS] = [4_000, 15_000];

const byId = (/** @type {string} */ id) => /** @type {HTMLElement} */ (document.getElementById(id));
const isLive = () => document.querySelector(".live") !== null;
const loadedAt = Number(document.querySelector("header")?.dataset.now);
/** How far the cluster's clock is ahead of the reader's. */
let skew = loadedAt - Date.now();
const clusterNow = () => Date.now() + skew;
let [contentAt, answeredAt] = [loadedAt, loadedAt];
/** Why the page cannot be trusted; empty while it can. */
let silence = "";
/** The digest of the last answer from each address. @type {Map<string, string>} */
const digests = new Map();
let [timer, isAsking] = [0, false];

async function refresh() {
  if (isAsking) return;
  isAsking = true;
  clearTimeout(timer);
  const late = setTimeout(() => report("The node is responding slowly."), LATE_MS);
  const isWhole = isLive() && !document.hidden;
  let wait = isWhole ? EVERY_MS : PULSE_EVERY_MS;
  try {
    const bytes = await ask(isWhole ? location.pathname + location.search : "/ui/pulse");
    wait = Math.max(wait, Math.min(SLOWEST_MS, (1_000 * bytes) / BYTES_PER_SECOND));
    answeredAt = clusterNow();
    if (isWhole) contentAt = answeredAt;
    report("");
  } catch (error) {
    report(error instanceof Error ? error.message : String(error));
  } finally {
    clearTimeout(late);
    isAsking = false;
    timer = setTimeout(refresh, wait);
  }
}

/** Shows the answer and returns its size, or throws the reason why there is none. @param {string} address */
async function ask(address) {
  const unreachable = () => Promise.reject(new Error("The node cannot be reached."));
  const headers = { "revolve-shown": digests.get(address) ?? "-" };
  const answer = await fetch(address, { headers, signal: AbortSignal.timeout(TIMEOUT_MS) }).catch(unreachable);
  const page = new DOMParser().parseFromString(await answer.text().catch(unreachable), "text/html");
  byId("signed-out").hidden = answer.status !== 401;
  if (answer.status === 401) throw new Error("Your session has expired.");
  if (!answer.ok || !answer.headers.has("revolve-now")) {
    throw new Error(`The node returned status ${answer.status}: ${page.querySelector("[role=alert]")?.textContent ?? "not this page"}.`);
  }
  skew = Number(answer.headers.get("revolve-now")) - Date.now();
  if (answer.status === 204) return 0;
  show(page);
  digests.clear();
  digests.set(address, answer.headers.get("revolve-shown") ?? "-");
  return Number(answer.headers.get("content-length"));
}

/** @param {Document} page */
function show(page) {
  addCopyButtons(page);
  for (const it of [document, page]) showTimes(it, clusterNow());
  const stages = (/** @type {Document} */ it) => JSON.stringify([...it.querySelectorAll(".live")].map((part) => part.getAttribute("data-stage")));
  const content = stages(page) === stages(document) ? ["h1", ".live"] : ["#content"];
  for (const selector of ["#count", "#cut-off", ...content]) {
    const shown = document.querySelectorAll(selector);
    for (const [at, wanted] of page.querySelectorAll(selector).entries()) morph(shown[at], wanted);
  }
  const count = Number(byId("count").dataset.count);
  document.title = `${count > 0 ? `(${count}) ` : ""}${document.querySelector("h1")?.textContent} · Revolve`;
}

/** @param {string} why */
function report(why) {
  silence = why;
  byId("silence").hidden = !why;
  setText(byId("silence"), why && `No response since ${CLOCK.format(answeredAt)}. ${why} This page may be out of date.`);
  tick();
}

function tick() {
  if (document.hidden) return;
  const age = Math.max(0, clusterNow() - contentAt);
  const isCurrent = isLive() && !silence && byId("cut-off").hidden && age < SLOWEST_MS + LATE_MS;
  byId("beat").classList.toggle("current", isCurrent);
  setText(byId("beat"), isCurrent ? "Live" : `${isLive() ? "Not live, updated" : "Loaded"} ${relativeTime(-age)}`);
  showTimes(document, clusterNow());
}

/** @param {boolean} isExact */
function useExactTimes(isExact) {
  byId("exact-times").ariaPressed = String(isExact);
  // biome-ignore lint/suspicious/noDocumentCookie: the Cookie Store API needs HTTPS.
  document.cookie = `revolve_times=exact; Path=/ui; Max-Age=${isExact ? 31_536_000 : 0}; SameSite=Strict`;
  tick();
}

if (loadedAt) {
  byId("exact-times").addEventListener("click", () => useExactTimes(byId("exact-times").ariaPressed !== "true"));
  useExactTimes(document.cookie.includes("revolve_times=exact"));
  setInterval(tick, 1_000);
  timer = setTimeout(refresh, isLive() ? EVERY_MS : PULSE_EVERY_MS);
  document.addEventListener("visibilitychange", () => document.hidden || refresh());
}
