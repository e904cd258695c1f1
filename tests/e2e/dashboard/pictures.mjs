// Takes the manual's screenshots, and checks that those in the repository show the current dashboard.
import assert from "node:assert/strict";
import { createHash } from "node:crypto";
import { readFileSync, writeFileSync } from "node:fs";
import { fileURLToPath } from "node:url";

const MANUAL = fileURLToPath(new URL("../../../docs/pictures", import.meta.url));
/** Pixels vary with times and fonts, so this file records the styles and fixed labels that the pictures were taken with. */
const OUTLINE = new URL("pictures.txt", import.meta.url);
const LABELS = ".menu > ul a, h1, .page-actions a, .estate h2, .summary dt, .lane.headings span";
const PICTURES = [
  ["dashboard-light", "", "light"],
  ["dashboard-dark", "", "dark"],
  ["credential", "/credentials/demo-reports", "light"],
];

export async function takePictures({ page, examine }, home, directory) {
  const isUpdate = process.env.TRYCMD === "overwrite";
  const styles = await (await page.request.get(`${home}/style.css`)).body();
  let outline = `styles: ${createHash("sha256").update(styles).digest("hex")}\n`;
  for (const [name, path, colorScheme] of PICTURES) {
    await page.emulateMedia({ colorScheme });
    await page.goto(home + path);
    await page.screenshot({ path: `${isUpdate ? MANUAL : directory}/${name}.png` });
    await examine();
    const labels = await page.locator(LABELS).allTextContents();
    outline += `${name}: ${labels.map((label) => label.split(",")[0]).join(", ")}\n`;
  }
  if (isUpdate) writeFileSync(OUTLINE, outline);
  assert.equal(outline, readFileSync(OUTLINE, "utf8"), "the pictures are out of date: run `TRYCMD=overwrite cargo xtask test dashboard`");
}
