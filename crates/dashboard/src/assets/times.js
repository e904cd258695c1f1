// Shows times in the reader's zone, with UTC on hover, and says how far away they are.

const CLOCK = new Intl.DateTimeFormat("en-GB", { hour: "2-digit", minute: "2-digit", second: "2-digit", hourCycle: "h23", timeZoneName: "short" });
/** @type {[number, string][]} */
const UNITS = [[86_400, "d"], [3_600, "h"], [60, "m"], [1, "s"]];

// The audit page needs the zone to know when "last night" was.
// biome-ignore lint/suspicious/noDocumentCookie: the Cookie Store API needs HTTPS.
document.cookie = `revolve-zone=${CLOCK.resolvedOptions().timeZone}; Path=/ui; Max-Age=31536000; SameSite=Strict`;

/** @param {ParentNode} part @param {number} now The cluster's time. */
function showTimes(part, now) {
  for (const time of part.querySelectorAll("time")) {
    const [text, at] = [time.textContent ?? "", new Date(time.dateTime)];
    if (time.title || Number.isNaN(at.getTime())) continue;
    time.title = `${at.toISOString().slice(0, 19).replace("T", " ")} UTC`;
    const day = new Date(at.getTime() - at.getTimezoneOffset() * 60_000).toISOString().slice(0, 10);
    if (text === time.title) time.textContent = `${day} ${CLOCK.format(at)}`;
  }
  for (const distance of part.querySelectorAll("time + .distance")) {
    const ahead = Date.parse(distance.previousElementSibling?.getAttribute("datetime") ?? "") - now;
    setText(distance, ahead > 0 ? `(in ${spanOf(ahead)})` : `(${spanOf(-ahead)} ago)`);
  }
}

/** The two largest units, as the server writes them. @param {number} ms */
function spanOf(ms) {
  const seconds = Math.floor(ms / 1_000);
  const first = UNITS.findIndex(([size]) => seconds >= size);
  if (first < 0) return "0s";
  const [[size, unit], [smaller, smallerUnit] = [Infinity, ""]] = UNITS.slice(first);
  const rest = Math.floor((seconds % size) / smaller);
  return `${Math.floor(seconds / size)}${unit}${rest > 0 ? ` ${rest}${smallerUnit}` : ""}`;
}

/** @param {Element} element @param {string} text */
function setText(element, text) {
  if (element.firstChild instanceof Text) morphText(element.firstChild, text);
  else element.textContent = text;
}
