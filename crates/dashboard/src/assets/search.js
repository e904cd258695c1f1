// The search box in the header, and the search among the kinds of targets.

const TYPING_PAUSE_MS = 150;

/** Shows the results below the box while the user types. @param {HTMLInputElement} box @param {HTMLElement} suggestions */
function suggestResults(box, suggestions) {
  let pause = 0;
  /** @param {string} query */
  async function suggest(query) {
    // The header asks for the content without the frame. After a failure, Enter still opens the page, which names the cause.
    const response = await fetch(`/ui/search?q=${encodeURIComponent(query)}`, { headers: { "revolve-shown": "-" } });
    const page = new DOMParser().parseFromString(await response.text(), "text/html");
    if (query === box.value) suggestions.replaceChildren(...page.querySelectorAll(".results"));
  }
  box.addEventListener("input", () => {
    clearTimeout(pause);
    if (box.value.trim()) pause = setTimeout(() => suggest(box.value).catch(() => suggestions.replaceChildren()), TYPING_PAUSE_MS);
    else suggestions.replaceChildren();
  });
  box.form?.addEventListener("keydown", (event) => {
    if (event.key === "Escape") {
      box.focus();
      suggestions.replaceChildren();
    }
    if (event.key !== "ArrowDown" && event.key !== "ArrowUp") return;
    event.preventDefault();
    const stops = [box, ...suggestions.querySelectorAll("a")];
    const at = stops.findIndex((it) => it.matches(":focus"));
    stops.at((at + (event.key === "ArrowDown" ? 1 : -1)) % stops.length)?.focus();
  });
  document.addEventListener("keydown", (event) => {
    const isTyping = event.target instanceof Element && event.target.matches("input:not([type=checkbox]), textarea, select");
    const isShortcut = event.ctrlKey || event.metaKey ? event.key === "k" : event.key === "/" && !isTyping;
    if (!isShortcut || event.altKey) return;
    event.preventDefault();
    box.focus();
    box.select();
  });
}

const searchBox = document.getElementById("global-search");
if (searchBox instanceof HTMLInputElement) suggestResults(searchBox, byId("suggestions"));

document.getElementById("kind-search")?.addEventListener("input", ({ target }) => {
  const words = /** @type {HTMLInputElement} */ (target).value.toLowerCase().split(/\s+/);
  for (const kind of document.querySelectorAll(".kinds li")) {
    kind.toggleAttribute("hidden", !words.every((word) => kind.textContent?.toLowerCase().includes(word)));
  }
});
