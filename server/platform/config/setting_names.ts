import {
  editDistance,
  maxSuggestionDistance,
  present,
} from "../../../base/mod.ts";
import { IGNORED_KEYS } from "./ignored_keys.ts";
import { CONFIG_SECTIONS } from "./settings.ts";
import type { SettingDefinition } from "./value_types.ts";

/** The prefix of the environment variables that are read. */
export const VARIABLE_PREFIX = "PGRAFT_";
/** An alias is suggested only if no canonical name is equally close. */
const ALIAS_PENALTY = 0.5;

/** Every setting, in the order of the file. */
export const KNOWN_SETTINGS: readonly KnownSetting[] = listSettings();

/** The sections with arbitrary keys. */
export const FREE_SECTIONS: readonly FreeSection[] = [
  {
    name: "postgresql.parameters",
    help:
      "PostgreSQL's own parameters; used at bootstrap only, after which the replicated values apply",
    validate: (key) =>
      /^[A-Za-z_][A-Za-z0-9_$]*(\.[A-Za-z_][A-Za-z0-9_$]*)*$/.test(key)
        ? null
        : "is no parameter's name; allowed: letters, digits, _ and $, with dots between parts",
    aliases: [
      "replication.wal_level",
      "replication.max_wal_senders",
      "replication.max_replication_slots",
    ],
  },
  {
    name: "postgresql.hba",
    help:
      "Rules of pg_hba.conf, in this order, after pgraft's own; the key names are free; they seed the first formation",
    validate: (_key, rule) => whyNoHbaRule(rule),
    aliases: [],
  },
];

/** Every name with its target, settings first. `*` in a name is a wildcard. */
export const ALL_SETTING_NAMES: readonly (readonly [string, NameTarget])[] = [
  ...KNOWN_SETTINGS.flatMap((setting) => [...namesOf(setting)]),
  ...freeNames(),
  ...ignoredNames(),
];

const TARGETS: ReadonlyMap<string, NameTarget> = new Map(ALL_SETTING_NAMES);

const HBA_KINDS = [
  "local",
  "host",
  "hostssl",
  "hostnossl",
  "hostgssenc",
  "hostnogssenc",
];

/** The prefix of a pg_hba rule's name among the settings of the cluster's configuration. */
export const HBA_PREFIX = "hba.";

/** The name under which the order of the pg_hba rules is shown and set. */
export const HBA_ORDER = "hba_order";

/** The name of a section with fixed keys. */
export type SectionName = keyof typeof CONFIG_SECTIONS;

/** A setting with all of its names. */
export interface KnownSetting {
  readonly section: SectionName;
  /** The property name in its section of `NodeConfig`. */
  readonly property: string;
  readonly row: SettingDefinition<unknown>;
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
    readonly rewrite: (text: string) => string;
  }
  | {
    readonly kind: "free";
    readonly section: FreeSection;
    readonly key: string;
  }
  | { readonly kind: "inert"; readonly reason: string };

function isSectionName(name: string): name is SectionName {
  return Object.hasOwn(CONFIG_SECTIONS, name);
}

function listSettings(): KnownSetting[] {
  return Object.entries(CONFIG_SECTIONS).flatMap(([section, rows]) => {
    if (!isSectionName(section)) return [];
    return Object.entries<SettingDefinition<unknown>>(rows).map(
      ([property, row]) => {
        const name = `${section}.${row.key}`;
        const flag = `--${name.replaceAll(/[._]/g, "-")}`;
        return {
          section,
          property,
          row,
          name,
          flag,
          variable: variableOf(name),
        };
      },
    );
  });
}

function variableOf(name: string): string {
  const own = name.startsWith("pgraft.") ? name.slice("pgraft.".length) : name;
  return VARIABLE_PREFIX + own.replaceAll(".", "_").toUpperCase();
}

function* namesOf(setting: KnownSetting): Generator<[string, NameTarget]> {
  const kind = "setting";
  const same = (text: string): string => text;
  yield [setting.name, { kind, setting, part: "whole", rewrite: same }];
  for (const alias of setting.row.aliases ?? []) {
    const { name, rewrite } = typeof alias === "string"
      ? { name: alias, rewrite: same }
      : alias;
    yield [name, { kind, setting, part: "whole", rewrite }];
  }
  for (const part of ["host", "port"] as const) {
    for (const name of setting.row.parts?.[part] ?? []) {
      yield [name, { kind, setting, part, rewrite: same }];
    }
  }
}

function* freeNames(): Generator<[string, NameTarget]> {
  for (const section of FREE_SECTIONS) {
    for (const alias of section.aliases) {
      const key = alias.slice(alias.lastIndexOf(".") + 1);
      yield [alias, { kind: "free", section, key }];
    }
  }
}

function* ignoredNames(): Generator<[string, NameTarget]> {
  for (const { reason, names } of IGNORED_KEYS) {
    for (const name of names) yield [name, { kind: "inert", reason }];
  }
}

const PATTERNS = ALL_SETTING_NAMES.filter(([name]) => name.includes("*")).map((
  [name, target],
) => ({ pattern: new RegExp(`^${name.replace("*", "[a-z0-9_]+")}$`), target }));

/** The first name in the list wins, so a setting's name takes precedence over a later alias. */
const VARIABLES: ReadonlyMap<string, string> = new Map(
  [...ALL_SETTING_NAMES].reverse().map(([name]) => [variableOf(name), name]),
);

function lookUpFree(name: string): NameTarget | null {
  for (const section of FREE_SECTIONS) {
    if (!name.startsWith(`${section.name}.`)) continue;
    const key = name.slice(section.name.length + 1);
    // The legacy extension took its settings from postgresql.conf.
    const own = key.startsWith("pgraft.") ? TARGETS.get(key) : undefined;
    return own ?? { kind: "free", section, key };
  }
  return null;
}

/**
 * Resolves a name or alias.
 *
 * @param name `section.key`, or `key` where there is no section.
 * @param key The bare key, which matches an alias in any section.
 * @returns The target, or null if the name is unknown.
 */
export function lookUpSettingName(
  name: string,
  key: string,
): NameTarget | null {
  const found = TARGETS.get(name) ?? lookUpFree(name);
  if (found !== null) return found;
  const alias = TARGETS.get(key);
  if (alias !== undefined) return alias;
  return PATTERNS.find(({ pattern }) => pattern.test(key))?.target ?? null;
}

/**
 * Finds the name that an environment variable stands for.
 *
 * @param variable The variable, with its prefix.
 * @returns A name for {@linkcode lookUpSettingName}, or null when the variable is unknown.
 */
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

/**
 * Suggests a known name for a mistyped one. The right key in the wrong section matches; the most similar section
 * wins.
 *
 * @param name `section.key`, or `key`.
 * @returns The setting's name, preceded by the alias if that matched; null if nothing is close.
 */
export function suggestSettingName(name: string): string | null {
  let best: { words: string; score: number } | null = null;
  const key = keyOf(name);
  for (const [known, target] of ALL_SETTING_NAMES) {
    if (target.kind !== "setting") continue;
    const whole = editDistance(name, known);
    const distance = Math.min(whole, editDistance(key, keyOf(known)));
    if (distance > maxSuggestionDistance(key)) continue;
    const own = target.setting.name;
    const score = distance + whole / 1000 + (known === own ? 0 : ALIAS_PENALTY);
    if (best !== null && best.score <= score) continue;
    best = { words: known === own ? own : `${known} (${own})`, score };
  }
  return best?.words ?? null;
}

function keyOf(name: string): string {
  return name.slice(name.lastIndexOf(".") + 1);
}

/**
 * Finds a setting by its row.
 *
 * @param row A row of the table.
 * @returns The setting.
 */
export function settingOf(row: SettingDefinition<unknown>): KnownSetting {
  return present(
    KNOWN_SETTINGS.find((setting) => setting.row === row),
    `setting ${row.key}`,
  );
}

/** A section with arbitrary keys, and the aliases that map into it. */
export interface FreeSection {
  readonly name: "postgresql.parameters" | "postgresql.hba";
  readonly help: string;
  /** Returns the error for an invalid entry, or null. The text follows the entry's name. */
  readonly validate: (key: string, value: string) => string | null;
  readonly aliases: readonly string[];
}

/** Lists pg_hba rules as settings: each rule, then their order, because the first match decides. */
export function hbaAsSettings<T>(
  rules: readonly { readonly name: string; readonly rule: T }[],
): Record<string, T | string> {
  return {
    ...Object.fromEntries(
      rules.map(({ name, rule }) => [HBA_PREFIX + name, rule]),
    ),
    ...rules.length > 1 &&
      { [HBA_ORDER]: rules.map(({ name }) => name).join(",") },
  };
}

/** Returns why a text is not exactly one pg_hba rule, or null. PostgreSQL checks the rest. */
export function whyNoHbaRule(rule: string): string | null {
  if (/[\0\r\n]|\\$/.test(rule)) {
    return "must be one line, without a backslash at its end";
  }
  // No more than the first word is shown: a rule may hold a password further on.
  const first = rule.split(/\s+/, 1)[0] ?? "";
  if (HBA_KINDS.includes(first)) return null;
  return `begins with ${JSON.stringify(first)}; allowed: ${
    HBA_KINDS.join(", ")
  }`;
}
