import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import process from "node:process";

/** Creates a temporary directory that is removed when this process exits. */
export function createTempDir(): string {
  const directory = mkdtempSync(join(tmpdir(), "revolve-client-"));
  process.on("exit", () => rmSync(directory, { recursive: true, force: true }));
  return directory;
}
