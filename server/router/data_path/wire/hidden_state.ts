/**
 * Collects evidence of session state that PostgreSQL does not list, such as custom settings or a random seed. Before a
 * move, the router queries the settings by the names noted here. Other hidden state blocks the move.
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
  /** The markers that were seen, with their causes. */
  readonly markers = new Map<MarkerKind, string>();

  /** Notes the name of a setting, in lower case. */
  noteName(spelled: RawText): void {
    const name = spelled.replaceAll(/[ \t\n\r\f\v"]/g, "");
    if (name === "seed") this.markers.set("command", "SET seed");
    if (!name.includes(".")) return;
    if (this.settings.size >= MAX_SETTINGS || name.length > MAX_NAME_CHARS) {
      this.markers.set("command", "too many settings");
      return;
    }

    // SET truncates each part of a name, and set_config does not, so note both spellings.
    const truncated = name.split(".").map((part) => part.slice(0, MAX_IDENTIFIER_BYTES)).join(".");
    this.settings.add(name).add(truncated);
  }

  /** Notes a folded statement, or a piece of a long one. See {@linkcode findMarkers} for `matched`. */
  noteSql(text: RawText, matched: Set<RegExp>, message: "query" | "parse"): void {
    const markers = findMarkers(text, matched);
    // The server reports only the net change of a style at the end of a request, which may have prepared a statement.
    if (markers.has("style") && (message !== "query" || markers.has("prepare"))) markers.set("hidden_style", "");
    markers.forEach((cause, kind) => this.markers.set(kind, cause));
    for (const name of new Set(findNames(text))) this.noteName(name);
  }
}
