import type { RawText } from "../wire/mod.ts";
import { IS } from "./database_facts.ts";

/** They change what a statement means or returns, so they must be equal even if a node's own file sets them. */
const DECISIVE_SETTINGS =
  `array_nulls backslash_quote bytea_output DateStyle default_tablespace
  default_text_search_config default_transaction_deferrable default_transaction_isolation default_transaction_read_only
  extra_float_digits IntervalStyle lc_monetary lc_numeric lc_time quote_all_identifiers row_security search_path
  session_replication_role standard_conforming_strings synchronous_commit TimeZone timezone_abbreviations
  transform_null_equals xmlbinary xmloption`.split(/\s+/);

/**
 * Lists a session's settings. $1 has the names of the custom ones, with commas. They have no source, but a reset until
 * the end of the statement shows whether the session has set them.
 */
export const SESSION_SETTINGS = `
with listed as materialized (select name, setting, reset_val, source from pg_catalog.pg_settings
  where not source ${IS} 'default' or name operator(pg_catalog.~~) '%.%' or name ${IS} any ('{${DECISIVE_SETTINGS}}'::pg_catalog.text[]))
select 'setting', name, setting, '' from listed where source ${IS} 'session'
union all select 'default', name, reset_val, source from listed
union all select 'default', 'role', pg_catalog.string_agg(oid::pg_catalog.text, ' ' order by oid), 'client' from pg_catalog.pg_roles
  where rolname ${IS} any (array[current_user, session_user])
union all select 'custom', name, value, pg_catalog.set_config(name, null, true) from (
  select name, pg_catalog.current_setting(name, true) as value
    from pg_catalog.unnest(pg_catalog.string_to_array($1, ',')) as one (name)
    where not exists (select from listed where pg_catalog.lower(listed.name) ${IS} one.name) offset 0
  ) as custom where value is not null`;

/** A session's settings. */
export interface SessionSettings {
  /** Those that it has set itself, in the order in which they must be set. */
  readonly own: readonly (readonly [name: RawText, value: RawText])[];
  /** The value and the default of each custom setting. */
  readonly custom: ReadonlyMap<RawText, readonly [RawText, RawText]>;
  /** The defaults that come from its role, database or startup packet, and the decisive ones. */
  readonly defaults: ReadonlyMap<RawText, RawText>;
  /** The settings of loaded libraries that have been given a value. Without the library they are custom settings. */
  readonly ofLibraries: ReadonlySet<RawText>;
}

/** They belong to a transaction, whatever their source says. */
const OF_TRANSACTION = /^transaction_(?:isolation|read_only|deferrable)$/;
const OF_LOGIN = /^(?:global|database|user|database user|client)$/;
/** Later values are in the client's encoding. A role may lack the right to set what the login role has set. */
const SET_FIRST = "client_encoding";
const SET_LAST = ["session_authorization", "role"];

/** Reads the rows of {@linkcode SESSION_SETTINGS}, and skips all others. */
export function sessionSettingsOf(
  rows: readonly (readonly RawText[])[],
): SessionSettings {
  const own: [RawText, RawText][] = [];
  const custom = new Map<RawText, [RawText, RawText]>();
  const defaults = new Map<RawText, RawText>();
  const ofLibraries = new Set<RawText>();
  for (const [kind, name = "", value = "", extra = ""] of rows) {
    if (OF_TRANSACTION.test(name)) continue;
    // An empty setting differs from a missing one, which is null.
    if (
      kind === "setting" || kind === "custom" && (value !== extra || !value)
    ) {
      own.push([name, value]);
    }
    if (kind === "custom") custom.set(name, [value, extra]);
    if (kind !== "default") continue;
    if (name.includes(".")) {
      if (extra !== "default") ofLibraries.add(name.toLowerCase());
    } else if (OF_LOGIN.test(extra) || DECISIVE_SETTINGS.includes(name)) {
      defaults.set(name, value);
    }
  }
  const rank = ([name]: [RawText, RawText]): number =>
    name === SET_FIRST ? -2 : SET_LAST.indexOf(name);
  own.sort((one, other) => rank(one) - rank(other));
  return { own, custom, defaults, ofLibraries };
}

/** Returns the names of the settings in which a rebuilt session differs from the former one. */
export function differingSettings(
  former: SessionSettings,
  rebuilt: SessionSettings,
): RawText[] {
  return (["custom", "defaults"] as const).flatMap((kind) =>
    [...new Set([...former[kind].keys(), ...rebuilt[kind].keys()])].filter((
      name,
    ) =>
      !former.ofLibraries.has(name) && !rebuilt.ofLibraries.has(name) &&
      JSON.stringify(former[kind].get(name)) !==
        JSON.stringify(rebuilt[kind].get(name))
    )
  );
}
