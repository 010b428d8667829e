/**
 * The hash of the code and tests, by which the gate's results are keyed. It excludes what changes between the gate and
 * the release: the version number, the record, prose, and the switch from the `@std` stand-ins to JSR.
 *
 * @module
 */
import { createHash } from "node:crypto";
import { join } from "node:path";
import { nullIfMissing } from "../../../base/mod.ts";
import { RESULTS_FILE } from "../../incidents/results.ts";
import { runTool } from "../../kits/programs.ts";
import { RECORD_FILE } from "./record.ts";

const HASH_LENGTH = 16;
const EXCLUDED = [RECORD_FILE, RESULTS_FILE, "docs/pictures/", ".github/"];
/** The code blocks that tests execute: TypeScript examples, and those with a name after their language. */
const TESTED_BLOCK = /^ *```(?:ts|\w+ [\w-]+)\n[^]*?```/gm;

/** The part of a file that can affect a result. */
function relevantContent(path: string, bytes: Uint8Array, version: string): Uint8Array | string {
  const text = (): string => new TextDecoder().decode(bytes);
  if (path === "deno.json") return JSON.stringify({ ...JSON.parse(text()), version: null, links: undefined });
  if (path === "deno.lock") return JSON.stringify(JSON.parse(text()).npm);
  if (path === "deploy/chart/Chart.yaml") return text().replaceAll(/^(?:version|appVersion): .*/gm, "");
  if (path.endsWith(".md")) return (text().match(TESTED_BLOCK) ?? []).join("\n").replaceAll(`pgraft-${version}`, "");
  return bytes;
}

/** Hashes a working tree, including uncommitted changes and untracked files that Git does not ignore. */
export async function hashSources(root: string): Promise<string> {
  const listing = await runTool(["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"], { cwd: root });
  const paths = listing.split("\0").filter((path) =>
    path !== "" && !EXCLUDED.some((prefix) => path.startsWith(prefix))
  );
  const { version } = JSON.parse(await Deno.readTextFile(join(root, "deno.json")));

  const hash = createHash("sha256");
  for (const path of paths.sort()) {
    const bytes = await nullIfMissing(Deno.readFile(join(root, path)));
    const content = bytes === null ? "" : relevantContent(path, bytes, version);
    if (content.length > 0) hash.update(`${path}\0${content.length}\0`).update(content);
  }
  return hash.digest("hex").slice(0, HASH_LENGTH);
}
