/**
 * Compares the messages in the shipped source with docs/reference/messages.md, which quotes and explains each.
 *
 * A code is the snake_case name of a log event. `findSourceTexts()` returns a file's strings (`all`), the codes and
 * texts that an operator may see as a warning or error (`reported`), and the expressions that stand for such a text if
 * it is not a literal (`indirect`).
 *
 * @module
 */
import { assertEquals } from "@std/assert";
import { readdirSync } from "node:fs";
import { join } from "node:path";
import { REPOSITORY_ROOT } from "../../../kits/repository.ts";
import { findSourceTexts } from "./source_texts.ts";

const FOLDERS = ["base", "cli", "pg", "raft", "server"];
/** A shorter quote could match a new message by accident, so it must be the whole text. */
const MIN_QUOTE_CHARS = 20;
/** Expressions that forward a code from another log call, or a text whose entries are added by hand. */
const PASSED_ON: ReadonlySet<string> = new Set([
  "code",
  "event.code",
  "error",
  "trouble.text",
  "filesRemainIn(location)",
]);

/** An entry is a list item that begins with quotes in backticks and a colon. */
function quotesOf(page: string): string[] {
  const heads = page.match(/(?<=^ *- )(?:`[^`]+`,\s+)*`[^`]+`(?=:\s)/gm) ?? [];
  return heads.flatMap((head) => head.slice(1, -1).split(/`,\s+`/));
}

function isCode(quote: string): boolean {
  return /^[a-z][a-z\d]*(?:_[a-z\d]+)*$/.test(quote);
}

/** Whether an entry's quote covers a message of the source. */
function explains(quote: string, text: string): boolean {
  return isCode(text) || quote.length < MIN_QUOTE_CHARS ? text === quote : text.includes(quote);
}

function read(path: string): string {
  return Deno.readTextFileSync(join(REPOSITORY_ROOT, path));
}

function listSources(folders: readonly string[]): string[] {
  return folders.flatMap((folder) =>
    readdirSync(join(REPOSITORY_ROOT, folder), { recursive: true }).map((name) => `${folder}/${name}`)
  ).filter((path) => path.endsWith(".ts") && !path.includes("node_modules"));
}

const FILES = listSources(FOLDERS)
  .filter((path) => !path.endsWith("_test.ts"))
  .map((path) => ({ path, ...findSourceTexts(read(path)) }));
const QUOTES = quotesOf(read("docs/reference/messages.md"));
/** The code in a test's pattern for a log line, which follows "code=". */
const MATCHED_CODE = /(?<=(?<![\w-])code=)[a-z]+_\w+/g;

Deno.test("log codes and field names are in snake_case", () => {
  const names = FILES.flatMap(({ logCodes, logFields }) => [...logCodes, ...logFields]);

  assertEquals(names.filter((name) => !isCode(name)), []);
});

// Otherwise, an assertion that an event is absent would still pass after its code was renamed.
Deno.test("every log code that a test matches exists", () => {
  const codes = new Set(FILES.flatMap(({ logCodes }) => logCodes));

  const matched = listSources(["tests"]).flatMap((path) => read(path).match(MATCHED_CODE) ?? []);

  assertEquals(matched.filter((code) => !codes.has(code)), []);
});

Deno.test("docs/reference/messages.md explains every reported message", () => {
  const isExplained = (text: string): boolean => QUOTES.some((quote) => explains(quote, text));

  const missing = FILES.flatMap(({ path, reported }) =>
    reported.filter((text) => !isExplained(text)).map((text) => `Add for ${path}: - \`${text}\`: what to do`)
  );

  assertEquals(missing, []);
});

Deno.test("every reported message that is not a literal is listed in PASSED_ON", () => {
  const unlisted = FILES.flatMap(({ path, indirect }) =>
    indirect.filter((expression) => !PASSED_ON.has(expression)).map((expression) => `${path}: ${expression}`)
  );

  assertEquals(unlisted, [], "explain its messages in docs/reference/messages.md, and add it to PASSED_ON");
});

Deno.test("docs/reference/messages.md quotes only messages that still exist", () => {
  const strings = FILES.flatMap(({ all }) => all).join("\n");
  const codes = new Set(FILES.flatMap(({ reported, logCodes }) => [...reported, ...logCodes]));

  const stale = QUOTES.filter((quote) => isCode(quote) ? !codes.has(quote) : !strings.includes(quote));

  assertEquals(stale, [], "update or remove these entries");
});
