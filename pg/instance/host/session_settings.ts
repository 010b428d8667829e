/**
 * The settings with which pgraft and the programs that it runs log in. They override whatever a user has set.
 *
 * @module
 */

/** PostgreSQL settings, by name. */
export type Settings = Readonly<Record<string, string>>;

/**
 * Startup settings of every session. They override database and role defaults; with `role` a database owner could
 * otherwise choose the session's privileges.
 */
const START_SETTINGS: Settings = {
  role: "none",
  standard_conforming_strings: "on",
  default_transaction_read_only: "off",
  statement_timeout: "0",
  lock_timeout: "0",
  idle_session_timeout: "0",
  idle_in_transaction_session_timeout: "0",
  // An abandoned statement would otherwise keep waiting for a lock and hold its connection slot.
  client_connection_check_interval: "1000",
  // With any other path, a superuser's session could run functions and operators planted by the database's owner or by
  // anyone who may create in `public`.
  search_path: "pg_catalog, pg_temp",
  // A missing library would block the login. The client library omits empty values, hence the space.
  local_preload_libraries: " ",
  // Results are parsed, so their format must not be the user's choice.
  DateStyle: "ISO, MDY",
  IntervalStyle: "postgres",
  TimeZone: "UTC",
  bytea_output: "hex",
  extra_float_digits: "1",
  // A standby refuses every statement under "serializable".
  default_transaction_isolation: "read committed",
  // With jit_above_cost = 0 each health check would take seconds, and a healthy primary would appear to hang.
  jit: "off",
  // Otherwise the status query is planned again at least five times on each new connection.
  plan_cache_mode: "force_generic_plan",
  exit_on_error: "off",
};

/** The first version of PostgreSQL that has login triggers and `transaction_timeout`. */
export const LOGIN_TRIGGER_MAJOR = 17;

/** Those of the agent's settings that only a superuser may set. */
function superuserSettings(major: number): Settings {
  const settings: Record<string, string> = { session_preload_libraries: " ", temp_file_limit: "-1" };
  // A user's login trigger could otherwise fail or block the agent's login.
  if (major >= LOGIN_TRIGGER_MAJOR) settings.event_triggers = "off";
  return settings;
}

/** The role of a session: the superuser, or a member's role. */
type SessionRole = "superuser" | "member";

/** The settings for a session's startup packet. */
export function sessionSettings(major: number, role: SessionRole): Settings {
  const settings = { ...START_SETTINGS };
  if (major >= LOGIN_TRIGGER_MAJOR) settings.transaction_timeout = "0";
  if (role === "superuser") Object.assign(settings, superuserSettings(major));
  return settings;
}

/** The session settings as PGOPTIONS, for a libpq program. `major` is that of the oldest server it connects to. */
export function clientEnvironment(major: number, role: SessionRole): Settings {
  // PGOPTIONS is split at unescaped spaces. Trimming turns the single-space placeholders back into empty values.
  const flags = Object.entries(sessionSettings(major, role)).map(([name, value]) =>
    `-c ${name}=${value.trim().replaceAll(" ", "\\ ")}`
  );
  return { PGOPTIONS: flags.join(" ") };
}

/** Removes the overrides of preload libraries, so that a session loads the same libraries as a client's. */
export function withoutPreloadOverrides(settings: Settings): Settings {
  return Object.fromEntries(Object.entries(settings).filter(([name]) => !name.endsWith("_preload_libraries")));
}
