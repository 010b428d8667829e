/**
 * Validates pg_hba rules and certificates by having a trial server load them. PostgreSQL reports such errors only in
 * its log, so the functions here have to parse that text.
 *
 * @module
 */
import type { NamedHbaRule } from "../../cluster/mod.ts";
import { commandFailed, lastLines } from "../host/command_errors.ts";
import type { TlsFiles } from "../host/options.ts";
import { readTls } from "./certificates.ts";
import { formatMaps, isMap, isOneLine, withoutPasswords } from "./hba.ts";
import { hasLoadedFiles, runTrial, type TrialSetup } from "./trial_start.ts";

/** A name in pg_ident.conf that is neither a list nor a file. */
const IDENT_NAME = String.raw`\s+(?!@)(?:"[^"]+"|[^\s"#,])+`;
/**
 * A rule such as `map admins alice postgres`. It must exclude every error in pg_ident.conf other than an invalid regular
 * expression, because a trial looks for no other.
 */
const MAP_RULE = new RegExp(`^map(?:${IDENT_NAME}){3}\\s*$`);
/**
 * Captures the message and the line number of an error in pg_hba.conf or pg_ident.conf, as in:
 *
 *     … LOG:  invalid authentication method "scram"
 *     … CONTEXT:  line 2 of configuration file "pg_hba.conf"
 */
const RULE_ERROR = / LOG: +(.*)\n(?:.* (?:DETAIL|HINT): .*\n)*.* CONTEXT: +line (\d+) of /g;
/** PostgreSQL could not load pg_hba.conf, a certificate or its key, or the key is unsafe or does not match. */
const AUTH_FILE_REJECTED = / FATAL: +(?:could not load|check of private|private key)/;

/** A rule that PostgreSQL rejects. */
interface RuleProblem {
  /** The rule's name; null if the error does not identify one. */
  readonly name: string | null;
  readonly why: string;
}

type AuthTrial = { readonly kind: "accepted" } | { readonly kind: "rejected"; readonly log: string };

/** Returns PostgreSQL's error for the certificates, with their real paths; null if it accepts them. */
export async function findTlsFault(setup: TrialSetup, tls: TlsFiles): Promise<string | null> {
  // The trial's files are named after the keys of `TlsFiles`, which maps an error back to the configured path.
  const files = { ...await readTls(tls), "pg_hba.conf": "local all all reject\n" };
  const trial = await tryAuthFiles(setup, files, {
    ssl: "on",
    ssl_cert_file: "cert",
    ssl_key_file: "key",
    ssl_ca_file: "ca",
  });
  if (trial.kind === "accepted") return null;
  const why = / FATAL: +(.*)/.exec(trial.log)?.[1] ?? trial.log;
  return why.replace(/"(cert|key|ca)"/, (_, kind: keyof TlsFiles) => tls[kind]);
}

/**
 * Returns the rules that PostgreSQL's own parser refuses, with its messages.
 *
 * @throws {InstanceError} If the trial could not run.
 */
export async function checkHbaRules(
  setup: TrialSetup,
  rules: readonly NamedHbaRule[],
  dataDir: string,
): Promise<RuleProblem[]> {
  if (rules.length === 0) return [];
  const multiline = rules.filter((rule) => !isOneLine(rule));
  if (multiline.length > 0) {
    return multiline.map(({ name }) => ({ name, why: "a rule cannot span more than one line" }));
  }

  const malformed = rules.filter((entry) => isMap(entry) && !MAP_RULE.test(entry.rule));
  if (malformed.length > 0) {
    return malformed.map(({ name }) => ({ name, why: "expected map NAME SYSTEM_USER ROLE" }));
  }

  // Rule n goes on line n of one file, and that line is blank in the other, so an error's line identifies the rule.
  const hbaLines = rules.map((entry) => isMap(entry) ? "\n" : `${resolveFileReferences(entry.rule, dataDir)}\n`);
  const identLines = rules.map((entry) => isMap(entry) ? formatMaps([entry]) : "\n");
  const trial = await tryAuthFiles(setup, {
    // PostgreSQL rejects a pg_hba.conf without entries, so one is always appended.
    "pg_hba.conf": `${hbaLines.join("")}local all all reject\n`,
    "pg_ident.conf": identLines.join(""),
  });
  return trial.kind === "accepted" ? [] : parseRuleErrors(trial.log, rules);
}

/** Makes relative `@file` references absolute, because the trial does not run in the real data directory. */
function resolveFileReferences(rule: string, dataDir: string): string {
  return rule.replaceAll(/(?<=[\s,])@(?=[^\s/"])/g, () => `@${dataDir}/`);
}

/** Attributes the errors of a failed trial to rules. If none has a line number, the end of the log is reported. */
function parseRuleErrors(log: string, rules: readonly NamedHbaRule[]): RuleProblem[] {
  const faults: RuleProblem[] = [];
  for (const [, why = "", line] of log.matchAll(RULE_ERROR)) {
    // A hostssl rule without TLS is harmless: it never matches.
    if (why.includes("cannot match because")) continue;
    faults.push({ name: rules[Number(line) - 1]?.name ?? null, why: withoutPasswords(why) });
  }
  return faults.length > 0 ? faults : [{ name: null, why: lastLines(log) }];
}

/**
 * Starts a trial server with these certificates or pg_hba rules.
 *
 * @throws {InstanceError} If the trial could not run.
 */
async function tryAuthFiles(
  setup: TrialSetup,
  files: Readonly<Record<string, string>>,
  settings: Readonly<Record<string, string>> = {},
): Promise<AuthTrial> {
  const result = await runTrial(setup, files, { max_connections: "5", ...settings });
  const log = result.stderr;
  if (hasLoadedFiles(result)) {
    // An invalid pg_ident.conf is only logged, and does not prevent the start. `MAP_RULE` excludes other errors.
    const hasInvalidMap = / LOG: +invalid regular expression/.test(log);
    return hasInvalidMap ? { kind: "rejected", log } : { kind: "accepted" };
  }
  if (AUTH_FILE_REJECTED.test(log)) return { kind: "rejected", log };
  throw commandFailed("Validating pg_hba rules or certificates", result, "Fix the cause; pgraft will retry");
}
