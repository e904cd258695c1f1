// Makes a part of the page equal to a newer one and keeps every node that it can, and with it scroll, selection, focus and typed text.

/** @param {Node} shown @param {Node} wanted */
function morph(shown, wanted) {
  if (shown instanceof Text && wanted instanceof Text) morphText(shown, wanted.data);
  if (!(shown instanceof Element && wanted instanceof Element) || shown.isEqualNode(wanted)) return;
  for (const name of new Set([...shown.getAttributeNames(), ...wanted.getAttributeNames()])) {
    const value = wanted.getAttribute(name);
    // The reader decides what is open.
    if (name === "open" || value === shown.getAttribute(name)) continue;
    if (value === null) shown.removeAttribute(name);
    else shown.setAttribute(name, value);
  }
  morphChildren(shown, wanted);
}

/** Replaces only what differs, so that a selection around it stays. @param {Text} shown @param {string} text */
function morphText(shown, text) {
  const old = shown.data;
  if (old === text) return;
  const most = Math.min(old.length, text.length);
  let [start, end] = [0, 0];
  while (start < most && old[start] === text[start]) start += 1;
  while (end < most - start && old.at(-1 - end) === text.at(-1 - end)) end += 1;
  shown.replaceData(start, old.length - start - end, text.slice(start, text.length - end));
}

/** @param {Element} shown @param {Element} wanted */
function morphChildren(shown, wanted) {
  const children = [...wanted.childNodes];
  const partners = pair([...shown.childNodes], children);
  const kept = new Set(partners.values());
  for (const node of [...shown.childNodes]) if (!kept.has(node)) node.remove();
  const selected = getSelection()?.anchorNode ?? null;
  let next = shown.firstChild;
  for (const child of children) {
    const node = partners.get(child) ?? child;
    // Moving a node takes focus and selection from it, so the others move around it.
    if (node === next || (node !== child && (node.contains(document.activeElement) || node.contains(selected)))) next = node.nextSibling;
    else shown.insertBefore(node, next);
    if (node !== child) morph(node, child);
  }
}

/** The shown node for each wanted one: of the same key, with the same text if there is one. @param {ChildNode[]} shown @param {ChildNode[]} wanted */
function pair(shown, wanted) {
  /** @type {Map<ChildNode, ChildNode>} */
  const partners = new Map();
  for (const by of [(/** @type {Node} */ node) => `${keyOf(node)}\n${node.textContent}`, keyOf]) {
    const taken = new Set(partners.values());
    const free = Map.groupBy(shown.filter((node) => !taken.has(node)), by);
    for (const node of wanted.filter((it) => !partners.has(it))) {
      const partner = free.get(by(node))?.shift();
      if (partner) partners.set(node, partner);
    }
  }
  return partners;
}

/** What a node is about. Text and ticks must never pass to the form of another object. @param {Node} node */
function keyOf(node) {
  if (!(node instanceof Element)) return node.nodeName;
  const said = (/** @type {Element} */ it, /** @type {string[]} */ ...names) => names.map((name) => it.getAttribute(name));
  let about = said(node, "id");
  if (node.matches("input")) about = said(node, "id", "type", "name", "value");
  else if (node.matches("form")) about = [...said(node, "id", "action"), ...[...node.querySelectorAll("[type=hidden][name=name]")].flatMap((it) => said(it, "value"))];
  else if (node.matches("tr:not([id]), li:not([id])")) about = [node.querySelector("[id]")?.id ?? null];
  return JSON.stringify([node.nodeName, about]);
}
