import { assertEquals } from "@std/assert";
import { readdirSync } from "node:fs";
import { join } from "node:path";
import { REPOSITORY_ROOT } from "../../../kits/repository.ts";
import { findSourceTexts } from "./source_texts.ts";

const FOLDERS = ["base", "cli", "pg", "raft", "server"];
/** A shorter quote could match a new message by accident, so it must be the whole text. */
const MIN_QUOTE_CHARS = 20;
/** Expressions that pass on a text from elsewhere, mostly a thrown error. Their entries are added by hand. */
const PASSED_ON: ReadonlySet<string> = new Set([
  "NODE_REMOVED_MESSAGE",
  "alarm",
  "endOfLife",
  "error",
  "event.message",
  "failure",
  "fault",
  "formatConfigProblem(warning)",
  "logLine",
  "message",
  "messageOf(error)",
  "conflict",
  "problem",
  "this.#fault",
  "trouble.text",
  "renewalFailure",
]);

/** An entry is a list item that begins with quotes in backticks and a colon. */
function quotesOf(page: string): string[] {
  const heads = page.match(/(?<=^ *- )(?:`[^`]+`,\s+)*`[^`]+`(?=:\s)/gm) ?? [];
  return heads.flatMap((head) => head.slice(1, -1).split(/`,\s+`/));
}

function isCode(quote: string): boolean {
  return /^[a-z_]+$/.test(quote);
}

function explains(quote: string, text: string): boolean {
  return quote.length < MIN_QUOTE_CHARS ? text === quote : text.includes(quote);
}

Deno.test("docs/reference/messages.md explains every logged warning, error and code, and quotes nothing that is gone", () => {
  const read = (path: string): string => Deno.readTextFileSync(join(REPOSITORY_ROOT, path));
  const quotes = quotesOf(read("docs/reference/messages.md"));
  const files = FOLDERS.flatMap((folder) =>
    readdirSync(join(REPOSITORY_ROOT, folder), { recursive: true }).map((name) => `${folder}/${name}`)
  ).filter((path) => /(?<!_test)\.ts$/.test(path) && !path.includes("node_modules")).map((path) => ({
    path,
    ...findSourceTexts(read(path)),
  }));

  const missing = files.flatMap(({ path, reported, indirect }) => [
    ...reported.filter((text) => !quotes.some((one) => explains(one, text))).map((text) =>
      `Add for ${path}: - \`${text}\`: what to do`
    ),
    ...indirect.filter((code) => !PASSED_ON.has(code)).map((code) =>
      `Explain ${code} of ${path}, and add it to PASSED_ON`
    ),
  ]);
  const strings = files.flatMap(({ all }) => all).join("\n");
  const codes = new Set(files.flatMap(({ reported }) => reported));
  const stale = quotes.filter((quote) => isCode(quote) ? !codes.has(quote) : !strings.includes(quote)).map((quote) =>
    `Update or remove: \`${quote}\``
  );

  assertEquals([...missing, ...stale], []);
});
