/**
 * Removes secrets and user data from a bug report. The report is meant to be shared, so in doubt text is removed: a
 * line of the server log is kept only if it is recognised as one of PostgreSQL's own messages.
 *
 * @module
 */
import type { NamedHbaRule } from "../../../pg/cluster/mod.ts";
import { isSecretName, REDACTED, redactText } from "../../platform/observe/redact.ts";

/** A shorter secret is hidden where it is set, but not searched for: it would match everywhere. */
const MIN_SEARCHED_CHARS = 6;
/** Commands, connection strings and the parameters of extensions may hold anything. */
const FREE_TEXT_PARAMETER = /command|conninfo|\./i;
/** The options of a pg_hba rule, which may contain an LDAP or RADIUS password. */
const HBA_OPTIONS = /"?\w+"?=.*/s;

/**
 * Splits a line of the server log into its prefix, its severity and its message. A continuation line starts with a tab,
 * and does not match.
 */
const LOG_LINE =
  /^(?!\t)(.*?\b(LOG|WARNING|ERROR|FATAL|PANIC|HINT|DETAIL|STATEMENT|CONTEXT|QUERY|NOTICE|INFO|DEBUG): {2})(.*)$/s;
/** What precedes a statement or a value in the server's own messages. */
const BEFORE_VALUE =
  /(statement: |\b(?:execute|parse|bind) .{0,200}?: |plan:|changed to |parameter "[^"]*": |command:? (?=")|cron job \d+ ).*/s;
/** Everything from the first quote, or after the first colon, which is where an error message cites user data. */
const CITED_DATA = /["'].*|(?<=: ).*/s;
/** How the server's own LOG lines begin. Extensions and functions write such lines too, with anything in them. */
const KNOWN_LOG_STARTS = [
  "starting (?:PostgreSQL|backup recovery|archive recovery|point-in-time)|listening on|database system ",
  "received (?:SIGHUP|promote|\\w+ shutdown)|shutting down|aborting any active|issuing SIG|abnormal database",
  "terminating (?:any other|walsender|walreceiver)|all server processes|restarting|entering standby",
  "(?:server|startup|checkpointer|archiver|WAL \\w+|background \\w+|client|autovacuum \\w+) .*\\(PID \\d+\\)",
  "(?:checkpoint|restartpoint)s? (?:starting|complete|are occurring)|redo |consistent recovery|completed backup",
  "recovery (?:restart point|stopping|has paused|still waiting)|archive (?:recovery|command)|restored log file",
  "(?:re)?started (?:WAL )?streaming|replication terminated|fetching timeline|(?:selected )?new (?:target )?timeline",
  'primary server contains|waiting for WAL|last completed transaction|standby "|invalidating obsolete',
  "invalid (?:record length|magic number|resource manager)|unexpected (?:pageaddr|EOF)|record with incorrect",
  "could not (?:accept|bind|connect|fork|fsync|open|read|receive|send|write) |incomplete startup packet",
  "connection (?:received|authenticated|authorized)|disconnection|process \\d+ |automatic (?:vacuum|analyze)",
  'parameter "|configuration file |duration: |statement: |execute |temporary file: ',
];
const KNOWN_LOG = new RegExp(`^(?:${KNOWN_LOG_STARTS.join("|")})`);

/** The parts of a configuration that may hold secrets. */
interface RedactableConfig {
  readonly parameters: Readonly<Record<string, string>>;
  readonly hba?: readonly NamedHbaRule[];
}

/** Hides the values of a configuration that may be secret, and lists them for {@linkcode redactDeeply}. */
export function redactConfig<C extends RedactableConfig>(config: C): { shown: C; secrets: string[] } {
  const secrets: string[] = [];
  const hide = (text: string): string => {
    secrets.push(text);
    return REDACTED;
  };
  const parameters = Object.fromEntries(
    Object.entries(config.parameters).map(([name, value]) => {
      // Despite its name, `password_encryption` only selects an algorithm.
      const isSecret = FREE_TEXT_PARAMETER.test(name) || (isSecretName(name) && name !== "password_encryption");
      return [name, isSecret ? hide(value) : value];
    }),
  );
  const hba = config.hba?.map(({ name, rule }) => ({ name, rule: rule.replace(HBA_OPTIONS, hide) }));
  return { shown: { ...config, parameters, hba }, secrets };
}

/** Keeps PostgreSQL's own messages, and removes statements, details, quoted values and the output of programs. */
export function redactServerLog(lines: readonly string[]): string[] {
  return lines.map(redactLogLine);
}

function redactLogLine(line: string): string {
  const match = LOG_LINE.exec(line);
  // A continuation line, or the output of a program such as `archive_command`.
  if (!match) return REDACTED;

  const [, head = "", severity, message = ""] = match;
  const isServerMessage = severity === "FATAL" || severity === "PANIC" ||
    (severity === "LOG" && KNOWN_LOG.test(message));
  if (isServerMessage) return head + message.replace(BEFORE_VALUE, `$1${REDACTED}`);
  if (severity === "WARNING" || severity === "ERROR") return head + message.replace(CITED_DATA, REDACTED);
  // Details, statements and unrecognised messages may consist entirely of user data.
  return head + REDACTED;
}

/** Hides known secrets, and whatever looks like one, in every text of a JSON value. */
export function redactDeeply<T>(value: T, secrets: readonly string[]): T {
  // The agent's log escapes values as JSON does. Longer secrets go first, in case one contains another.
  const searched = secrets.filter(({ length }) => length >= MIN_SEARCHED_CHARS)
    .flatMap((secret) => [secret, JSON.stringify(secret).slice(1, -1)])
    .toSorted((a, b) => b.length - a.length);
  const redact = (text: string): string =>
    redactText(searched.reduce((rest, secret) => rest.replaceAll(secret, REDACTED), text));
  return JSON.parse(JSON.stringify(value), (_name, field) => typeof field === "string" ? redact(field) : field);
}
