// Copies a revocation to the clipboard.
(() => {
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
  });
})();
