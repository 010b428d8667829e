import { ownedReason } from "../../pg/instance/mod.ts";
import { whyNoHbaRule } from "../config/mod.ts";
import type { Imported } from "./imported.ts";

function whyNoParameter(name: string): string | null {
  // In a node's file these names would set the node's own settings.
  if (name.startsWith("pgraft.")) return "the node's own settings replace it";
  if (name === "wal_keep_segments") return "wal_keep_size has replaced it";
  if (name === "stats_temp_directory") {
    return "Patroni's service removes that directory";
  }
  return ownedReason(name);
}

/** Translates PostgreSQL's parameters. */
export function importParameters(
  parameters: Iterable<readonly [string, string]>,
): Imported {
  const settings: Record<string, string> = {};
  const notes: string[] = [];
  for (const [written, value] of parameters) {
    const name = written.toLowerCase();
    const why = whyNoParameter(name);
    if (why === null) settings[`postgresql.parameters.${name}`] = value;
    else if (value !== "") notes.push(`parameter ${name}: ${why}`);
  }
  return { settings, notes };
}

function whyNotPortable(rule: string): string | null {
  if (/\s"?map=/.test(rule)) return "uses a map, and pgraft owns pg_ident.conf";
  if (/^include|[\s,]@/.test(rule)) return "refers to another file";
  return whyNoHbaRule(rule);
}

/** Translates the text of a pg_hba.conf. */
export function importHba(text: string): Imported {
  const rules = text.replaceAll(/\\\r?\n/g, "").split("\n").map((line) =>
    line.replaceAll(
      /("[^"]*")|#.*|\s+/g,
      (_all, quoted?: string) => quoted ?? " ",
    ).trim()
  ).filter((rule) => rule !== "");
  const settings: Record<string, string> = {};
  const notes: string[] = [];
  for (const [at, rule] of rules.entries()) {
    const why = whyNotPortable(rule);
    if (why === null) settings[`postgresql.hba.rule${at + 1}`] = rule;
    else notes.push(`pg_hba rule ${at + 1} ${why}`);
  }
  return { settings, notes };
}
