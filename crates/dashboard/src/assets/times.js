// Shows times relative to now, with the exact time on hover, or exactly in the user's time zone.

const CLOCK = new Intl.DateTimeFormat("en-GB", { hour: "2-digit", minute: "2-digit", second: "2-digit", hourCycle: "h23", timeZoneName: "short" });
/** @type {[number, string][]} */
const UNITS = [[31_536_000, "years"], [86_400, "days"], [3_600, "hours"], [60, "minutes"], [1, "seconds"]];

// The audit page needs the zone to know when "last night" was.
// biome-ignore lint/suspicious/noDocumentCookie: the Cookie Store API needs HTTPS.
document.cookie = `revolve-zone=${CLOCK.resolvedOptions().timeZone}; Path=/ui; Max-Age=31536000; SameSite=Strict`;

/** @param {ParentNode} part @param {number} now The cluster's time. */
function showTimes(part, now) {
  const isExact = document.querySelector("#exact-times[aria-pressed=true]") !== null;
  for (const time of part.querySelectorAll("time")) {
    const at = new Date(time.dateTime);
    if (Number.isNaN(at.getTime())) continue;
    setText(time, isExact ? localTime(at) : relativeTime(at.getTime() - now));
  }
}

/** @param {Date} at */
function localTime(at) {
  return `${new Date(at.getTime() - at.getTimezoneOffset() * 60_000).toISOString().slice(0, 10)} ${CLOCK.format(at)}`;
}

/** Matches `format_relative_time` in `components.rs`. @param {number} aheadMs Negative for the past. */
function relativeTime(aheadMs) {
  const seconds = Math.abs(aheadMs) / 1_000;
  const unit = UNITS.find(([size]) => seconds >= 2 * size);
  if (!unit) return "just now";
  const span = `${Math.floor(seconds / unit[0])} ${unit[1]}`;
  return aheadMs > 0 ? `in ${span}` : `${span} ago`;
}

/** @param {Element} element @param {string} text */
function setText(element, text) {
  if (element.firstChild instanceof Text) morphText(element.firstChild, text);
  else element.textContent = text;
}
