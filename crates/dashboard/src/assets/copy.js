// Copies tokens, commands and revocations to the clipboard.

/** Adds a button to each code block, and to each command with arguments in a sentence. @param {Document} page */
function addCopyButtons(page) {
  for (const code of page.querySelectorAll("pre:not(.diff), code:not(:is(pre, a, h3, .manual, .hint) *)")) {
    const button = Object.assign(page.createElement("button"), { type: "button", className: "copy-code", title: "Copy", ariaLabel: "Copy" });
    if (code.matches("pre")) code.prepend(button);
    else if (/^revolve \S+ /.test(code.textContent ?? "")) code.after(button);
  }
}

addCopyButtons(document);

(() => {
  const STATUS_MS = 4_000;
  let statusTimer = 0;

  /** @param {Element} button */
  async function copyCode(button) {
    const [code, status] = [button.closest("pre") ?? button.previousElementSibling, document.querySelector(".copied")];
    if (!code || !status) return;
    try {
      await navigator.clipboard.writeText(code.textContent ?? "");
      status.textContent = "Copied.";
    } catch {
      getSelection()?.selectAllChildren(code);
      status.textContent = "The browser does not allow copying here. The text is selected, so copy it with the keyboard.";
    }
    clearTimeout(statusTimer);
    statusTimer = setTimeout(() => status.replaceChildren(), STATUS_MS);
  }

  /** @param {string} address @returns {Promise<Blob>} */
  async function picture(address) {
    // The content security policy allows images from this site only, so the file is loaded by its address.
    // The browser would reuse an image whose address it has seen.
    const image = new Image();
    image.src = `${address}&at=${Date.now()}`;
    await image.decode();
    const canvas = document.createElement("canvas");
    canvas.width = 2 * image.naturalWidth;
    canvas.height = 2 * image.naturalHeight;
    canvas.getContext("2d")?.drawImage(image, 0, 0, canvas.width, canvas.height);
    return new Promise((resolve, reject) => canvas.toBlob((blob) => (blob ? resolve(blob) : reject(new Error("no picture was made")))));
  }

  /** @param {string} address @returns {Promise<Blob>} */
  async function text(address) {
    const response = await fetch(address, { redirect: "error" });
    if (!response.ok) throw new Error(`the node answered ${response.status}`);
    return new Blob([await response.text()], { type: "text/plain" });
  }

  /** @param {HTMLElement} button */
  async function copy(button) {
    const { copy: form, from = "" } = button.dataset;
    const status = document.querySelector(".copied");
    if (!status) return;
    status.textContent = "Copying…";
    try {
      if (!navigator.clipboard) throw new Error("the browser offers its clipboard only over HTTPS");
      // Safari needs the write to begin during the click, so the content is a promise.
      await navigator.clipboard.write([new ClipboardItem(form === "picture" ? { "image/png": picture(from) } : { "text/plain": text(from) })]);
      status.textContent = `Copied as ${form}.`;
    } catch (error) {
      status.textContent = `Not copied: ${error instanceof Error ? error.message : error}. Download it instead.`;
    }
  }

  document.addEventListener("click", (event) => {
    const button = event.target instanceof Element && event.target.closest("button[data-copy]");
    if (button instanceof HTMLElement) void copy(button);
    if (event.target instanceof Element && event.target.matches(".copy-code")) void copyCode(event.target);
  });
})();
