import type { SettingType } from "./value_types.ts";

/** An alias whose values need conversion to the setting's format. */
export interface RewrittenAlias {
  readonly name: string;
  /** Converts the text, or returns it unchanged if that is not possible. */
  readonly rewrite: (text: string) => string;
}

/**
 * Another name for a setting. `key` matches in any section or none, `section.key` only in that section. Files of the
 * programs that pgraft replaces mostly have no sections.
 */
export type SettingAlias = string | RewrittenAlias;

/** One row of the table of settings. */
export interface SettingDefinition<T> {
  /** The key within its section of the file. */
  readonly key: string;
  readonly type: SettingType<T>;
  /** The default as it would be written; without one the setting is required or derived. */
  readonly default?: string;
  /** The default applies only if that file exists; otherwise the value is empty. */
  readonly defaultIfThere?: boolean;
  /** The value is the path of a secret. An invalid value may be the secret itself, so errors do not show it. */
  readonly leadsToSecret?: boolean;
  /** Describes how `derive.ts` computes the value if it is unset, or empty although the type has no empty value. */
  readonly derived?: string;
  /** One line for the help, without a period. */
  readonly help: string;
  readonly aliases?: readonly SettingAlias[];
  /** Names that set only the host or only the port of an address. */
  readonly parts?: {
    readonly host?: readonly string[];
    readonly port?: readonly string[];
  };
}

/** The settings of one section, by property name. */
export type SectionTable = Readonly<Record<string, SettingDefinition<unknown>>>;

/** The values of a section. */
export type SectionValues<S extends SectionTable> = {
  readonly [K in keyof S]: S[K] extends SettingDefinition<infer T> ? T : never;
};

/**
 * Defines a setting, and infers its value type from `type`.
 *
 * @param row The row.
 * @returns The row.
 */
export function defineSetting<T>(
  row: SettingDefinition<T>,
): SettingDefinition<T> {
  return row;
}
