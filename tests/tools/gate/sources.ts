/**
 * What a result of the gate depends on: the product, and the job's own files.
 *
 * The product is everything that is shipped or builds what is shipped. A job's own files are its entry points and what
 * they refer to, directly or through a kit. Neither hash covers what changes between the gate and the release: the
 * version number, the records, and the switch from the `@std` stand-ins to JSR.
 *
 * @module
 */
import { createHash } from "node:crypto";
import { readFile } from "node:fs/promises";
import { dirname, join } from "node:path";
import { nullIfMissing } from "../../../base/mod.ts";
import { MATRIX_RESULTS_FILE } from "../../health/matrix/results.ts";
import { RESULTS_FILE } from "../../incidents/results.ts";
import { runTool } from "../../kits/programs.ts";
import type { GateJob } from "./jobs.ts";
import { type Inputs, RECORD_FILE } from "./record.ts";

const HASH_LENGTH = 16;
const NOT_PRODUCT = /^(?:tests|docs|\.ci|\.github)\/|_test\.ts$|\.md$/;
/** The files that install a job's programs, schedule it and run it. */
const HARNESS = /^(?:\.ci\/(?:install|packages)$|tests\/tools\/(?:gate|runner)\/(?!.*_test\.ts$))/;

const COMMENT_LINE = /^\s*(?:\/\/|\/?\*).*/gm;
/** A string that is a path, or a path from the root within a longer string. A `#` follows to name a code block. */
const REFERENCE = /(?<=")[\w./-]*\w(?:#|(?="))|\b(?:tests|docs)\/[\w./-]*\w#?/g;
const IMPORT = /(?<=^import (?:[^;"]+ from )?")[^"]+/gm;
/** The code blocks that tests execute: TypeScript examples, and those with a name after their language. */
const TESTED_BLOCK = /^ *```(?:ts|\w+ [\w-]+)\n[^]*?```/gm;
/** An entry in a list of incidents or of their replays, up to the next one. The group is its ID. */
const INCIDENT_ENTRY = /^ {2}(?:\{\n {4}id: )?"(\w+\/[\w-]+)"[^]*?(?=^ {2}(?:\{\n {4}id: )?"\w+\/|^[\]}];)/gm;

/** A path, followed by `#` if only the code blocks of that page are meant. */
type Reference = string;

function hashOf(contents: Iterable<readonly [name: string, content: string]>): string {
  const hash = createHash("sha256");
  for (const [name, content] of contents) hash.update(`${name}\0${content.length}\0`).update(content);
  return hash.digest("hex").slice(0, HASH_LENGTH);
}

function isModule(path: string): boolean {
  return path.endsWith(".ts");
}

/** Reads a working tree, with the untracked files that Git does not ignore. Each byte becomes one character. */
export async function readWorkingTree(root: string): Promise<Map<string, string>> {
  const listing = await runTool(["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"], { cwd: root });
  const files = new Map<string, string>();
  for (const path of listing.split("\0")) {
    if (["", RECORD_FILE, RESULTS_FILE, MATRIX_RESULTS_FILE].includes(path)) continue;
    const content = await nullIfMissing(readFile(join(root, path), "latin1"));
    if (content !== null) files.set(path, content);
  }
  return files;
}

/** The hashes of a working tree. */
export class Sources {
  readonly product: string;
  readonly #harness: string;
  readonly #version: string;
  /** The files of the tests that are not TypeScript, such as scripts and golden files. */
  readonly #dataFiles: readonly string[];
  readonly #hashes = new Map<Reference, string>();
  readonly #references = new Map<string, readonly Reference[]>();

  constructor(private readonly files: ReadonlyMap<string, string>) {
    const paths = [...files.keys()].sort();
    this.#version = JSON.parse(files.get("deno.json") ?? "{}").version;
    this.#dataFiles = paths.filter((path) => NOT_PRODUCT.test(path) && !isModule(path) && !path.endsWith(".md"));
    this.product = hashOf(paths.filter((path) => !NOT_PRODUCT.test(path)).map((path) => [path, this.#content(path)]));
    this.#harness = hashOf(paths.filter((path) => HARNESS.test(path)).map((path) => [path, this.#content(path)]));
  }

  inputsOf(job: GateJob): Inputs {
    // Incidents share their files, but each depends only on its own entries there.
    const withoutOtherIncidents = (text: string): string =>
      text.replaceAll(INCIDENT_ENTRY, (entry, id) => job.name === `incidents/${id}` ? entry : "");
    const contents = this.#ownFilesOf(job).map((reference): [string, string] => {
      const isShared = reference.startsWith("tests/incidents/");
      return [reference, isShared ? withoutOtherIncidents(this.#content(reference)) : this.#hashOfFile(reference)];
    });
    // The arguments count too, because they set the number of seeds or the duration.
    const command = JSON.stringify([job.work, job.postgres]);
    return { product: this.product, files: hashOf([["", command], ...contents]), harness: this.#harness };
  }

  #ownFilesOf({ work }: GateJob): Reference[] {
    const entries = work.kind === "tests" ? work.tests.files : work.entries;
    const found = new Set(entries.map((path) => path.endsWith(".md") ? `${path}#` : path));
    // The iteration also visits what it adds.
    for (const path of found) {
      if (!isModule(path) || !NOT_PRODUCT.test(path)) continue;
      for (const reference of this.#referencesOf(path)) found.add(reference);
    }
    return [...found].sort();
  }

  /** Finds the files outside the product that a module imports, names, or has beside it as data. */
  #referencesOf(module: string): readonly Reference[] {
    const known = this.#references.get(module);
    if (known) return known;

    const folder = dirname(module);
    const code = this.#content(module).replaceAll(COMMENT_LINE, "");
    const imports = (code.match(IMPORT) ?? []).map((specifier) => join(folder, specifier));
    const named = (code.match(REFERENCE) ?? [])
      // A list of test files, as in levels.ts, does not depend on them.
      .filter((text) => !text.endsWith("_test.ts"))
      .flatMap((text) => text.includes("/") || text.includes(".") ? [join(folder, text), text] : [join(folder, text)]);
    const snapshot = `tests/wording/snapshots/${module.replace(/_test\.ts$/, ".snap")}`;

    const files = [...imports, ...named, snapshot].filter((reference) => {
      const path = reference.replace(/#$/, "");
      return this.files.has(path) && NOT_PRODUCT.test(path);
    });
    const folders = new Set([folder, ...named]);
    const references = [...files, ...this.#dataFiles.filter((path) => folders.has(dirname(path)))];
    this.#references.set(module, references);
    return references;
  }

  #hashOfFile(reference: Reference): string {
    const hash = this.#hashes.get(reference) ?? hashOf([[reference, this.#content(reference)]]);
    this.#hashes.set(reference, hash);
    return hash;
  }

  /** The part of a file that can affect a result. */
  #content(reference: Reference): string {
    const path = reference.replace(/#$/, "");
    const text = this.files.get(path) ?? "";
    if (path === "deno.json") return JSON.stringify({ ...JSON.parse(text), version: null, links: undefined });
    if (path === "deno.lock") return JSON.stringify(JSON.parse(text).npm);
    if (path === "deploy/chart/Chart.yaml") return text.replaceAll(/^(?:version|appVersion): .*/gm, "");
    if (!path.endsWith(".md")) return text;

    const relevant = reference.endsWith("#") ? (text.match(TESTED_BLOCK) ?? []).join("\n") : text;
    return relevant.replaceAll(this.#version, "");
  }
}
