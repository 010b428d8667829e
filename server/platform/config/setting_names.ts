/**
 * Resolves the names that users write (keys, flags, environment variables and legacy aliases) to settings.
 *
 * @module
 */
import { present } from "../../../base/mod.ts";
import { whyInvalidHbaRule } from "./sections/hba.ts";
import { IGNORED_KEYS } from "./sections/ignored_keys.ts";
import type { SettingDefinition } from "./sections/value_types.ts";
import { CONFIG_SECTIONS } from "./settings.ts";

/** The prefix of the environment variables that are read. */
export const VARIABLE_PREFIX = "PGRAFT_";

/** The name of a section with fixed keys. */
export type SectionName = keyof typeof CONFIG_SECTIONS;

/** A setting with all of its names. */
export interface KnownSetting {
  readonly section: SectionName;
  /** The property name in its section of `NodeConfig`. */
  readonly property: string;
  readonly definition: SettingDefinition<unknown>;
  /** `section.key`. */
  readonly name: string;
  /** `--section-key`. */
  readonly flag: string;
  /** `PGRAFT_SECTION_KEY`. */
  readonly variable: string;
}

/** Which part of a value a name sets. */
export type ValuePart = "whole" | "host" | "port";

/** The setting, free entry or ignored key that a name refers to. */
export type NameTarget =
  | {
    readonly kind: "setting";
    readonly setting: KnownSetting;
    readonly part: ValuePart;
    /** Converts a value from the format of a legacy alias to that of the setting. */
    readonly rewrite: (text: string) => string;
  }
  | { readonly kind: "free"; readonly section: FreeSection; readonly key: string }
  /** A key of pgraft's predecessors (ramd and the legacy extension) that is accepted, but has no effect. */
  | { readonly kind: "inert"; readonly reason: string };

/** A section with arbitrary keys, and the aliases that map into it. */
export interface FreeSection {
  readonly name: "postgresql.parameters" | "postgresql.hba";
  readonly help: string;
  /** Returns the error for an invalid entry, or null. The text follows the entry's name. */
  readonly validate: (key: string, value: string) => string | null;
  readonly aliases: readonly string[];
}

/** Every setting, in the order of the file. */
export const KNOWN_SETTINGS: readonly KnownSetting[] = listSettings();

/** The sections with arbitrary keys. */
export const FREE_SECTIONS: readonly FreeSection[] = [
  {
    name: "postgresql.parameters",
    help: "PostgreSQL parameters; used only at bootstrap, then managed with pgraft ctl config",
    validate: (key) =>
      /^[A-Za-z_][A-Za-z0-9_$]*(\.[A-Za-z_][A-Za-z0-9_$]*)*$/.test(key)
        ? null
        : "is not a valid parameter name; allowed: letters, digits, _ and $, with dots between parts",
    aliases: ["replication.wal_level", "replication.max_wal_senders", "replication.max_replication_slots"],
  },
  {
    name: "postgresql.hba",
    help:
      "pg_hba.conf rules, applied in order after pgraft's own rules; key names are arbitrary; used only at bootstrap",
    validate: (_key, rule) => whyInvalidHbaRule(rule),
    aliases: [],
  },
];

/** Every name with its target, settings first. `*` in a name is a wildcard. */
export const ALL_SETTING_NAMES: readonly (readonly [string, NameTarget])[] = [...listTargets()];

const TARGETS: ReadonlyMap<string, NameTarget> = new Map(ALL_SETTING_NAMES);

/** The names with a wildcard, as regular expressions. */
const PATTERNS = ALL_SETTING_NAMES.filter(([name]) => name.includes("*")).map(([name, target]) => ({
  pattern: new RegExp(`^${name.replace("*", "[a-z0-9_]+")}$`),
  target,
}));

/** Names by environment variable. The list is reversed, so that the first of two names with one variable wins. */
const VARIABLES: ReadonlyMap<string, string> = new Map(
  [...ALL_SETTING_NAMES].reverse().map(([name]) => [variableOf(name), name]),
);

/** Names by flag. Only names with a section are listed, because a bare alias follows from its flag. */
const FLAGS: ReadonlyMap<string, string> = new Map(
  ALL_SETTING_NAMES.toReversed()
    .filter(([name, { kind }]) => kind === "setting" && name.includes("."))
    .map(([name]) => [flagOf(name), name]),
);

function listSettings(): KnownSetting[] {
  return (Object.keys(CONFIG_SECTIONS) as SectionName[]).flatMap((section) =>
    Object.entries<SettingDefinition<unknown>>(CONFIG_SECTIONS[section]).map(([property, definition]) => {
      const name = `${section}.${definition.key}`;
      return { section, property, definition, name, flag: flagOf(name), variable: variableOf(name) };
    })
  );
}

function flagOf(name: string): string {
  return `--${name.replaceAll(/[._]/g, "-")}`;
}

function variableOf(name: string): string {
  return VARIABLE_PREFIX + name.replace(/^pgraft\./, "").replaceAll(".", "_").toUpperCase();
}

function* listTargets(): Generator<[string, NameTarget]> {
  for (const setting of KNOWN_SETTINGS) {
    const { aliases = [], parts } = setting.definition;
    const wholeValue: NameTarget = { kind: "setting", setting, part: "whole", rewrite: (text) => text };
    for (const alias of [setting.name, ...aliases]) {
      yield typeof alias === "string" ? [alias, wholeValue] : [alias.name, { ...wholeValue, rewrite: alias.rewrite }];
    }
    for (const part of ["host", "port"] as const) {
      for (const name of parts?.[part] ?? []) yield [name, { ...wholeValue, part }];
    }
  }

  for (const section of FREE_SECTIONS) {
    for (const alias of section.aliases) yield [alias, { kind: "free", section, key: keyOfSetting(alias) }];
  }
  for (const [reason, names] of Object.entries(IGNORED_KEYS)) {
    for (const name of names) yield [name, { kind: "inert", reason }];
  }
}

function lookUpFree(name: string): NameTarget | null {
  for (const section of FREE_SECTIONS) {
    if (!name.startsWith(`${section.name}.`)) continue;
    const key = name.slice(section.name.length + 1);
    // The legacy extension took its settings from postgresql.conf.
    const legacySetting = key.startsWith("pgraft.") ? TARGETS.get(key) : undefined;
    return legacySetting ?? { kind: "free", section, key };
  }
  return null;
}

/**
 * Resolves a name or alias; null if it is unknown.
 *
 * @param name The full name, `section.key`.
 * @param key The key alone, which matches the aliases that are valid in any section.
 */
export function lookUpSettingName(name: string, key: string): NameTarget | null {
  // The full name comes first, so that a PostgreSQL parameter is not mistaken for an alias with the same key.
  const byFullName = TARGETS.get(name) ?? lookUpFree(name);
  if (byFullName) return byFullName;

  const byKey = TARGETS.get(key);
  if (byKey) return byKey;

  const byWildcard = PATTERNS.find(({ pattern }) => pattern.test(key));
  return byWildcard?.target ?? null;
}

/** Finds the setting or alias that a flag stands for. */
export function nameOfFlag(flag: string): string | null {
  return FLAGS.get(flag) ?? null;
}

/** Finds the name that an environment variable stands for. */
export function nameOfVariable(variable: string): string | null {
  const known = VARIABLES.get(variable);
  if (known !== undefined) return known;
  for (const { name } of FREE_SECTIONS) {
    const prefix = `${variableOf(name)}_`;
    if (!variable.startsWith(prefix) || variable === prefix) continue;
    return `${name}.${variable.slice(prefix.length).toLowerCase()}`;
  }
  return null;
}

/** The part of a name after its last dot. */
export function keyOfSetting(name: string): string {
  return name.slice(name.lastIndexOf(".") + 1);
}

/** Returns the `section.key` of a setting. The definition must be the very object that is in `CONFIG_SECTIONS`. */
export function settingName(definition: SettingDefinition<unknown>): string {
  return present(KNOWN_SETTINGS.find((setting) => setting.definition === definition), `setting ${definition.key}`).name;
}
