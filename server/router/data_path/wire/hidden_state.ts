/**
 * Collects evidence of session state that PostgreSQL does not list, such as custom settings or a random seed. Before a
 * session moves to another server, the router queries the settings by the names noted here. Other hidden state blocks
 * the move.
 *
 * @module
 */
import type { RawText } from "../../../../pg/protocol/mod.ts";
import { findMarkers, findNames, type MarkerKind } from "./sql_patterns.ts";

/** With more names or a longer one, a session does not move. */
export const MAX_SETTINGS = 1024;
const MAX_NAME_CHARS = 200;
const MAX_IDENTIFIER_BYTES = 63;

/** What SQL may have left in a backend without PostgreSQL listing it. */
export class HiddenState {
  /** The names of custom settings, in lower case. */
  readonly settings = new Set<RawText>();
  /** The kinds of suspicious SQL that were seen, each with a cause to show the user. "command" blocks a move. */
  readonly markers = new Map<MarkerKind, string>();

  /** Notes the name of a setting. `spelled` must be in lower case, and may contain quotes and white space. */
  noteName(spelled: RawText): void {
    const name = spelled.replaceAll(/[ \t\n\r\f\v"]/g, "");
    if (name === "seed") this.markers.set("command", "SET seed");
    // A name without a dot is built in, so PostgreSQL lists it.
    if (!name.includes(".")) return;
    if (this.settings.size >= MAX_SETTINGS || name.length > MAX_NAME_CHARS) {
      this.markers.set("command", "too many settings");
      return;
    }

    // SET truncates each part of a name, and set_config does not, so note both spellings.
    const truncated = name.split(".").map((part) => part.slice(0, MAX_IDENTIFIER_BYTES)).join(".");
    this.settings.add(name).add(truncated);
  }

  /** Notes a statement, or a piece of one, as normalized by `foldSql`. See {@linkcode findMarkers} for `matched`. */
  noteSql(text: RawText, matched: Set<RegExp>, message: "query" | "parse"): void {
    const markers = findMarkers(text, matched);
    // Settings such as DateStyle affect how a prepared statement's literals are parsed. The server reports only their
    // net change at the end of a request, so a request could change one, prepare, and change it back unnoticed.
    const mayPrepare = message === "parse" || markers.has("prepare");
    if (markers.has("style") && mayPrepare) markers.set("hidden_style", "");
    markers.forEach((cause, kind) => this.markers.set(kind, cause));
    for (const name of new Set(findNames(text))) this.noteName(name);
  }
}
