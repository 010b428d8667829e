/**
 * Reads and compares the settings of sessions. To move a session to another server, the router repeats there what the
 * session has set explicitly, and then checks that its defaults are the same.
 *
 * A custom setting has a dotted name that no loaded library defines, such as `app.tenant`. `pg_settings` omits these,
 * so they must be queried by name.
 *
 * @module
 */
import type { RawText } from "../../../../pg/protocol/mod.ts";
import { encodeStatement, type RawRows } from "./exchange.ts";
import { boundedQuery, EQUALS } from "./state_query.ts";

/** These settings are transaction-scoped, whatever their source says. */
const TRANSACTION_SETTINGS = /^transaction_(?:isolation|read_only|deferrable)$/;
/** The values of `pg_settings.source` for a default that was applied at login. */
const LOGIN_SOURCES = /^(?:global|database|user|database user|client)$/;
/** Restored first, because later values are in the client's encoding. */
const SET_FIRST = "client_encoding";
/** Restored last, because that role may lack the permission to set what the login role has set. */
const SET_LAST = ["session_authorization", "role"];

/** These change what a statement means or returns, so they must be equal even if a node's own file sets them. */
const SEMANTIC_SETTINGS = `array_nulls backslash_quote bytea_output DateStyle default_tablespace
  default_text_search_config default_transaction_deferrable default_transaction_isolation default_transaction_read_only
  extra_float_digits IntervalStyle lc_monetary lc_numeric lc_time quote_all_identifiers row_security search_path
  session_replication_role standard_conforming_strings synchronous_commit TimeZone timezone_abbreviations
  transform_null_equals xmlbinary xmloption`.split(/\s+/);

/**
 * Lists a session's settings. $1 is the comma-separated names of the custom ones. There are three kinds of rows:
 *
 * | kind    | lists                              | value         | extra       |
 * | ------- | ---------------------------------- | ------------- | ----------- |
 * | setting | what the session has set, its role | current value |             |
 * | default | defaults, the OIDs of its roles    | reset value   | source      |
 * | custom  | the custom settings that exist     | current value | reset value |
 *
 * PostgreSQL reports no source for a custom setting. To see whether the session has set one, the query resets it for
 * the current transaction only. `offset 0` ensures that the current value is read before that reset.
 */
const SESSION_SETTINGS = boundedQuery(`
with listed as materialized (select name, setting, reset_val, source from pg_catalog.pg_show_all_settings()
  where not name ${EQUALS} 'jit' and (not source ${EQUALS} 'default' or name operator(pg_catalog.~~) '%.%'
    or name ${EQUALS} any ('{${SEMANTIC_SETTINGS}}'::pg_catalog.text[])))
select 'setting', name, setting, '' from listed where source ${EQUALS} 'session'
union all select 'default', name, reset_val, source from listed
union all select 'setting', name, pg_catalog.current_setting(name), ''
  from pg_catalog.unnest('{session_authorization,role}'::pg_catalog.text[]) as name
union all select 'default', 'role', pg_catalog.concat_ws(' ',
  pg_catalog.to_regrole(pg_catalog.quote_ident(current_user))::pg_catalog.oid,
  pg_catalog.to_regrole(pg_catalog.quote_ident(session_user))::pg_catalog.oid), 'client'
union all select 'custom', name, value, pg_catalog.set_config(name, null, true) from (
  select name, pg_catalog.current_setting(name, true) as value
    from pg_catalog.unnest(pg_catalog.string_to_array($1, ',')) as one (name)
    where not one.name ${EQUALS} any (array(select pg_catalog.lower(listed.name) from listed)) offset 0
  ) as custom where value is not null`);

/**
 * Turns `jit` off for the transaction, because compiling the router's queries could take a second. Like a custom
 * setting, it is listed if a reset changes it. Reading its source would take another scan of all settings.
 */
const WITHOUT_JIT = encodeStatement(`
select case when not value ${EQUALS} reset_value then 'setting' end, 'jit', value,
  pg_catalog.set_config('jit', 'off', true)
from (
  select value, pg_catalog.set_config('jit', null, true) as reset_value
  from pg_catalog.current_setting('jit') as value offset 0
) as jit`);

/** A setting to restore. A value of null resets it. */
interface ExplicitSetting {
  readonly name: RawText;
  readonly value: RawText | null;
}

interface CustomSetting {
  readonly value: RawText;
  readonly resetValue: RawText;
}

/** The settings of one session. */
export interface SessionSettings {
  /** Those that it has set itself, in the order in which they must be restored. */
  readonly explicit: readonly ExplicitSetting[];
  readonly custom: ReadonlyMap<RawText, CustomSetting>;
  /** The defaults from its role, database or startup packet, and those of {@linkcode SEMANTIC_SETTINGS}. */
  readonly defaults: ReadonlyMap<RawText, RawText>;
  /** The settings of loaded libraries that have been given a value. Without the library they are custom settings. */
  readonly librarySettings: ReadonlySet<RawText>;
}

/** Encodes the statements that list a session's settings. `customNames` is comma-separated. */
export function encodeSettingsQuery(customNames: RawText): RawText {
  return WITHOUT_JIT + encodeStatement(SESSION_SETTINGS, [customNames]);
}

/** Reads the rows of {@linkcode encodeSettingsQuery}, and skips all others. */
export function sessionSettingsOf(rows: RawRows): SessionSettings {
  const explicit: ExplicitSetting[] = [];
  const custom = new Map<RawText, CustomSetting>();
  const defaults = new Map<RawText, RawText>();
  const librarySettings = new Set<RawText>();

  for (const [kind, name = "", value = "", extra = ""] of rows) {
    if (TRANSACTION_SETTINGS.test(name)) continue;
    switch (kind) {
      case "setting":
        explicit.push({ name, value });
        break;
      case "custom": {
        const resetValue = extra;
        custom.set(name, { value, resetValue });
        if (value !== resetValue) {
          explicit.push({ name, value });
        } else if (value === "") {
          // An empty setting differs from a missing one. A reset creates it, and lets a later reload change it.
          explicit.push({ name, value: null });
        }
        break;
      }
      case "default": {
        const source = extra;
        if (name.includes(".") && source !== "default") librarySettings.add(name.toLowerCase());
        if (LOGIN_SOURCES.test(source) || SEMANTIC_SETTINGS.includes(name)) defaults.set(name, value);
      }
    }
  }

  explicit.sort((a, b) => restoreOrder(a) - restoreOrder(b));
  return { explicit, custom, defaults, librarySettings };
}

/** A sort key, which is 0 for the settings whose order does not matter. */
function restoreOrder({ name }: ExplicitSetting): number {
  return name === SET_FIRST ? -1 : SET_LAST.indexOf(name) + 1;
}

/**
 * Returns the names of the settings in which a rebuilt session differs from the original. A library may be loaded in
 * only one of them, so of its settings only the defaults from the login are compared.
 */
export function differingSettings(original: SessionSettings, rebuilt: SessionSettings): RawText[] {
  const names = new Set<RawText>();
  const isLibrarySetting = (name: RawText): boolean =>
    original.librarySettings.has(name) || rebuilt.librarySettings.has(name);
  for (const session of [original, rebuilt]) {
    for (const name of session.custom.keys()) {
      if (!isLibrarySetting(name)) names.add(name);
    }
    for (const name of session.defaults.keys()) names.add(name);
  }

  function comparedValue(session: SessionSettings, name: RawText): RawText | CustomSetting | undefined {
    if (session.defaults.has(name)) return session.defaults.get(name);
    // In a session that has not loaded the library, the default is the reset value of a custom setting.
    const custom = session.custom.get(name);
    return isLibrarySetting(name) ? custom?.resetValue : custom;
  }

  return [...names].filter((name) =>
    JSON.stringify(comparedValue(original, name)) !== JSON.stringify(comparedValue(rebuilt, name))
  );
}
