/**
 * The common part of importing another system's configuration: PostgreSQL's parameters and pg_hba rules, and the output
 * file. `patroni_import.ts` and `ramd_import.ts` translate each system's own settings.
 *
 * @module
 */
import { ownedReason } from "../../pg/instance/mod.ts";
import { formatConfigFile, loadSettingTexts, type SettingTexts } from "../platform/config/setting_texts.ts";
import { whyInvalidHbaRule } from "../platform/config/sections/hba.ts";

/** Settings by name, while they are being collected. */
export type MutableSettings = Record<string, string>;

/** A translated configuration. */
export interface Imported {
  readonly settings: SettingTexts;
  /** One line for each setting without an equivalent. A note names the key but never its value, which may be secret. */
  readonly notes: readonly string[];
}

/** Merges translated configurations. Later settings take precedence. */
export function mergeImported(...parts: readonly Imported[]): Imported {
  return {
    settings: Object.fromEntries(parts.flatMap(({ settings }) => Object.entries(settings))),
    notes: parts.flatMap(({ notes }) => notes),
  };
}

function commentBlock(title: string, lines: readonly string[]): string {
  if (lines.length === 0) return "";
  const items = lines.map((line) => `# - ${line.replaceAll(/\p{Cc}/gu, " ")}\n`);
  return `\n# ${title}\n${items.join("")}`;
}

/**
 * Formats a configuration file, with the notes as comments.
 *
 * @throws {Error} If a name or value has a character that could inject another line.
 */
export function formatImported({ settings, notes }: Imported, toDo: readonly string[] = []): string {
  for (const [name, text] of Object.entries(settings)) {
    const hasInvalidName = /[^\w.$-]/.test(name);
    const hasControlCharacter = /[^\P{Cc}\t]/u.test(text); // Tabs are allowed.
    if (hasInvalidName || hasControlCharacter) {
      throw new Error(
        `${JSON.stringify(name)} contains a line break or another invalid character: remove the character`,
      );
    }
  }
  return formatConfigFile(settings) + commentBlock("Not imported:", notes) +
    commentBlock("To do before the first start:", toDo);
}

/** Lists why a node would not start with these settings. */
export async function listImportProblems({ settings }: Imported): Promise<string[]> {
  const loaded = await loadSettingTexts(settings);
  return loaded.ok ? [] : loaded.errors.map(({ message }) => message);
}

/** Returns why a parameter cannot be imported, or null if it can. */
function whyNotImportable(name: string): string | null {
  // In a node's file these names would set the node's own settings.
  if (name.startsWith("pgraft.")) return "replaced by pgraft's node settings";
  if (name === "wal_keep_segments") return "replaced by wal_keep_size";
  if (name === "stats_temp_directory") return "Patroni's service removes the directory that this parameter names";
  return ownedReason(name);
}

/** Translates PostgreSQL's parameters. */
export function importParameters(parameters: Iterable<readonly [string, string]>): Imported {
  const settings: MutableSettings = {};
  const notes: string[] = [];
  for (const [key, value] of parameters) {
    const name = key.toLowerCase();
    const why = whyNotImportable(name);
    if (why === null) settings[`postgresql.parameters.${name}`] = value;
    else if (value !== "") notes.push(`parameter ${name}: ${why}`);
  }
  return { settings, notes };
}

/** Returns why a pg_hba or pg_ident rule cannot be imported, or null if it can. */
function whyNotPortable(rule: string): string | null {
  // Rules apply to every member, but a file that they refer to may exist only on this machine.
  const isIncludeDirective = /^(?:map )?include(?:_dir|_if_exists)? /.test(rule);
  const readsNamesFromFile = /[\s,]@/.test(rule);
  if (isIncludeDirective || readsNamesFromFile) return "refers to another file";
  return whyInvalidHbaRule(rule);
}

/** The lines of a pg_hba.conf or pg_ident.conf, without comments and continuations. */
function linesOf(text: string): string[] {
  const lines = text.replaceAll(/\\\r?\n/g, "").split("\n");
  // Quoted strings are kept as they are. Comments and runs of whitespace become one space.
  return lines
    .map((line) => line.replaceAll(/("[^"]*")|#.*|\s+/g, (_match, quoted?: string) => quoted ?? " ").trim())
    .filter((line) => line !== "");
}

/** Translates the texts of a pg_hba.conf and its pg_ident.conf. Both become one list, with `map` before ident rules. */
export function importHba(hba: string, ident: string): Imported {
  const rules = [
    ...linesOf(hba).map((rule, index) => ({ name: `rule${index + 1}`, label: `pg_hba rule ${index + 1}`, rule })),
    ...linesOf(ident).map((line, index) => ({
      name: `map${index + 1}`,
      label: `pg_ident rule ${index + 1}`,
      rule: `map ${line}`,
    })),
  ];
  const settings: MutableSettings = {};
  const notes: string[] = [];
  for (const { name, label, rule } of rules) {
    const why = whyNotPortable(rule);
    if (why === null) settings[`postgresql.hba.${name}`] = rule;
    else notes.push(`${label} ${why}`);
  }
  return { settings, notes };
}
