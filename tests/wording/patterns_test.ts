/**
 * Slow tests match pgraft's messages with the patterns in tests/wording/patterns. These tests find outdated patterns
 * without running the slow tests. `assertWording()` compares a text with its snapshot.
 *
 * @module
 */
import { assertEquals } from "@std/assert";
import { join } from "node:path";
import { pathToFileURL } from "node:url";
import { REPOSITORY_ROOT } from "../kits/repository.ts";
import { listFiles } from "../tools/runner/jobs.ts";
import { wordingOf } from "./mod.ts";

const assertWording = wordingOf(import.meta.url);

const SHIPPED_FOLDERS = ["base", "cli", "deploy", "pg", "raft", "server"];
const SOURCE_SUFFIXES = [".ts", ".js", ".html", ".sql", ".sh", ".tpl", ".txt", ".yaml"];
const COMMENT_LINE = /^\s*(?:\/\/|\/?\*).*/gm;
const STRING_CONCATENATION = /["`] \+\s+["`]/g;
/** A use of a pattern, such as `BACKUP.nameTaken`. */
const PATTERN_NAME = /\b[A-Z][A-Z\d_]+\.\w+/g;
/** An escape such as `\d`, the word "node" of a node's name, or the name of a log field. */
const NOT_A_WORD = /\\[a-z]|\bnode\b|\w+=/g;
/** A word and its space. It captures the next word without consuming it, so that pairs overlap. */
const WORD_PAIR = /\b[a-z]+ (?=([a-z]+)\b)/g;

async function listSources(folders: readonly string[]): Promise<string[]> {
  const lists = folders.flatMap((folder) => SOURCE_SUFFIXES.map((suffix) => listFiles(folder, suffix)));
  return (await Promise.all(lists)).flat();
}

/** Joins the files' code, without comments, and with concatenated string literals merged. */
async function readCode(files: readonly string[]): Promise<string> {
  const texts: string[] = [];
  for (const file of files) texts.push(await Deno.readTextFile(join(REPOSITORY_ROOT, file)));
  return texts.join("\n").replaceAll(COMMENT_LINE, "").replaceAll(STRING_CONCATENATION, "");
}

/** Returns the source text of every pattern, keyed by a name such as `BACKUP.nameTaken`. */
async function loadPatterns(): Promise<Map<string, string>> {
  const patterns = new Map<string, string>();
  for (const file of await listFiles("tests/wording/patterns", ".ts")) {
    const areas: Record<string, object> = await import(pathToFileURL(join(REPOSITORY_ROOT, file)).href);
    for (const [area, entries] of Object.entries(areas)) {
      for (const [name, pattern] of Object.entries(entries)) patterns.set(`${area}.${name}`, String(pattern));
    }
  }
  return patterns;
}

/** Returns each pair of adjacent words in lower case: "No such file" gives "no such" and "such file". */
function wordPairs(text: string): string[] {
  const words = text.toLowerCase().replaceAll(NOT_A_WORD, "#");
  return Array.from(words.matchAll(WORD_PAIR), ([first, second]) => first + second);
}

Deno.test("every wording pattern is used by a test", async () => {
  const names = [...(await loadPatterns()).keys()];
  // Unit tests are next to the shipped code.
  const code = await readCode(await listSources(["tests", ...SHIPPED_FOLDERS]));
  const used = new Set(code.match(PATTERN_NAME));

  assertEquals(names.filter((name) => !used.has(name)), []);
});

// The snapshot lists the exceptions: words that come from an interpolated value or from another program. A new entry
// usually means that a message has changed and its pattern has not, so check the source before accepting it.
Deno.test("the words of every pattern occur in the shipped source", async (t) => {
  const files = (await listSources(SHIPPED_FOLDERS)).filter((file) => !file.endsWith("_test.ts"));
  const shipped = new Set(wordPairs(await readCode(files)));

  const exceptions: string[] = [];
  for (const [name, pattern] of await loadPatterns()) {
    const missing = wordPairs(pattern).filter((pair) => !shipped.has(pair));
    if (missing.length > 0) exceptions.push(`${name}: ${missing.join(", ")}`);
  }

  await assertWording(t, exceptions.join("\n"));
});
