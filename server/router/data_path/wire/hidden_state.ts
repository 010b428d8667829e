import type { RawText } from "../../../../pg/protocol/mod.ts";
import { findNames, findWords, type WordKind } from "./sql_patterns.ts";

/** With more names or a longer one, a session does not move. */
export const MAX_SETTINGS = 1024;
const MAX_NAME_CHARS = 200;

/** What SQL may have left in a backend without PostgreSQL listing it. */
export class HiddenState {
  /** The names of custom settings, in lower case. */
  readonly settings = new Set<RawText>();
  /** The words that were seen, with their causes. */
  readonly words = new Map<WordKind, string>();

  /** Notes the name of a setting, in lower case. */
  noteName(spelled: RawText): void {
    const name = spelled.replaceAll(/[ \t\n\r\f\v"]/g, "");
    if (name === "seed") this.words.set("command", "SET seed");
    if (!name.includes(".")) return;
    if (this.settings.size >= MAX_SETTINGS || name.length > MAX_NAME_CHARS) {
      this.words.set("command", "too many settings");
    } // SET shortens each part of a name, and set_config does not.
    else this.settings.add(name).add(name.split(".").map((part) => part.slice(0, 63)).join("."));
  }

  /** Notes a folded statement, or a piece of a long one. See {@linkcode findWords} for `matched`. */
  noteSql(text: RawText, matched: Set<RegExp>, message: "query" | "parse"): void {
    const words = findWords(text, matched);
    // The server reports only the net change of a style at the end of a request, which may have prepared a statement.
    if (words.has("style") && (message !== "query" || words.has("prepare"))) words.set("hidden_style", "");
    words.forEach((cause, kind) => this.words.set(kind, cause));
    for (const name of new Set(findNames(text))) this.noteName(name);
  }
}
