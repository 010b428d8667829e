/**
 * Validates parameters, pg_hba rules and certificates with PostgreSQL's own binary, without a running server. It
 * reports such errors only in its log, so the functions here have to parse that text.
 *
 * @module
 */
import { join } from "node:path";
import { destroyPath, messageOf, nullIfSystemError, splitLibraries } from "../../../base/mod.ts";
import type { NamedHbaRule } from "../../cluster/mod.ts";
import type { Binaries } from "../host/binaries.ts";
import { commandFailed, lastLines } from "../host/command_errors.ts";
import { runCommand, type SubprocessResult } from "../host/subprocess.ts";
import { writeDurably } from "../host/disk.ts";
import type { InstanceOptions, TlsFiles } from "../host/options.ts";
import { readTls } from "./certificates.ts";
import { formatMaps, isMap, isOneLine, withoutPasswords } from "./hba.ts";
import { fixedSettings, ownedReason } from "./settings.ts";
import { formatSettings } from "./syntax.ts";
import { hasLoadedFiles, inScratchDir, runTrial, templateDataDir, type TrialSetup, WAL_SIZES } from "./trial_start.ts";

/** The timeout of an offline parameter check. */
const CHECK_TIMEOUT_MS = 10_000;
/** The include directives of postgresql.conf. */
const INCLUDE = /^include(?:_dir|_if_exists)?$/i;

/** A name in pg_ident.conf that is neither a list nor a file. */
const IDENT_NAME = String.raw`\s+(?!@)(?:"[^"]+"|[^\s"#,])+`;
const MAP_RULE = new RegExp(`^map(?:${IDENT_NAME}){3}\\s*$`);
/** Captures the message and the line number of an error in pg_hba.conf or pg_ident.conf. */
const RULE_ERROR = / LOG: +(.*)\n(?:.* (?:DETAIL|HINT): .*\n)*.* CONTEXT: +line (\d+) of /g;

/** Captures a complaint about a value, which does not prevent the start. */
const INVALID_VALUE = / (?:WARNING|LOG(?=: +invalid list)): +(invalid .*|.* is outside the valid range.*)/;
const FATAL_ERROR = /(?: FATAL|^postgres): +(.*)/m;

/** A PostgreSQL setting in the node's file that PostgreSQL or pgraft rejects. */
interface PostgresConfigProblem {
  /** The setting in `[postgresql]`, or the section below it. */
  readonly of: "parameters" | "hba" | "tls_cert";
  /** The parameter or rule; null if none is named. */
  readonly name: string | null;
  readonly why: string;
}

type RuleProblem = Omit<PostgresConfigProblem, "of">;

/** Validates the PostgreSQL settings in the node's file. Leaves no files. */
export async function checkPostgresConfig(
  binaries: Binaries,
  { parameters, hbaRules, dataDir, tls }: Pick<InstanceOptions, "parameters" | "hbaRules" | "dataDir" | "tls">,
): Promise<PostgresConfigProblem[]> {
  const runDir = await Deno.makeTempDir({ prefix: "pgraft-check-" });
  // If the data directory is unreadable, initdb creates a template.
  const model = await templateDataDir(dataDir, binaries).catch(nullIfSystemError);
  const setup = { binaries, runDir, model };
  try {
    const ruleFaults = await checkHbaRules(setup, hbaRules, dataDir);
    const problems: PostgresConfigProblem[] = [];
    const names = [...parameters.keys()];
    for (const name of names) {
      const reason = ownedReason(name);
      if (reason) problems.push({ of: "parameters", name, why: `pgraft owns it: ${reason}; remove it` });
    }

    const why = names.length > 0 ? await findParameterFault(binaries, runDir, parameters) : null;
    if (why !== null) {
      // PostgreSQL's message quotes the name of the offending parameter.
      const name = names.find((candidate) => why.includes(`"${candidate}"`)) ?? null;
      problems.push({ of: "parameters", name, why });
    }

    for (const fault of ruleFaults) problems.push({ of: "hba", ...fault });
    // Any failure to read or try the certificates is reported as their problem.
    const tlsFault = tls ? await findTlsFault(setup, tls).catch(messageOf) : null;
    if (tlsFault !== null) problems.push({ of: "tls_cert", name: null, why: tlsFault });
    return problems;
  } finally {
    await destroyPath(runDir, { kind: "scratch" });
  }
}

/** Returns PostgreSQL's error for the certificates, with their real paths; null if it accepts them. */
async function findTlsFault(setup: TrialSetup, tls: TlsFiles): Promise<string | null> {
  const log = await tryAuthFiles(setup, { ...await readTls(tls), "pg_hba.conf": "local all all reject\n" }, {
    ssl: "on",
    ssl_cert_file: "cert",
    ssl_key_file: "key",
    ssl_ca_file: "ca",
  });
  if (log === null) return null;
  const why = / FATAL: +(.*)/.exec(log)?.[1] ?? log;
  return why.replace(/"(cert|key|ca)"/, (_, kind: keyof TlsFiles) => tls[kind]);
}

/**
 * Returns PostgreSQL's error for an invalid name or value; null if there is none. The parameters are passed in a file,
 * because values may be secret and process arguments are public.
 */
export async function findParameterFault(
  binaries: Binaries,
  runDir: string,
  parameters: ReadonlyMap<string, string>,
): Promise<string | null> {
  const include = parameters.keys().find((name) => INCLUDE.test(name));
  if (include) return `unrecognized configuration parameter "${include}"`;
  return await inScratchDir(runDir, async (directory) => {
    await writeDurably(join(directory, "postgresql.conf"), formatSettings(parameters));
    const { code, stderr } = await showSetting(binaries, directory, "server_version");
    return code === 0 ? null : extractErrors(stderr);
  });
}

/** The libraries that parameters name: those that the server loads, and those that each session does. */
export function librariesOf(parameters: Readonly<Record<string, string>>): Record<"server" | "session", string[]> {
  const listed = (name: string): string[] => splitLibraries(parameters[name]);
  return {
    server: ["shared_preload_libraries", "archive_library", "oauth_validator_libraries"].flatMap(listed),
    session: [
      ...listed("session_preload_libraries"),
      ...listed("local_preload_libraries").map((library) =>
        library.includes("/") ? library : `$libdir/plugins/${library}`
      ),
    ],
  };
}

/**
 * Returns why a server would not start with valid parameters, or null. Only a start loads libraries, checks their
 * parameters and the ciphers, and compares limits with each other.
 */
export async function findStartFault(
  setup: TrialSetup,
  parameters: ReadonlyMap<string, string>,
  tls: TlsFiles | null,
): Promise<string | null> {
  const { server, session } = librariesOf(Object.fromEntries(parameters));
  const fixed = fixedSettings({ parameters, least: new Map(), major: setup.binaries.major });
  const files = {
    "pg_hba.conf": "local all all reject\n",
    "postgresql.conf": WAL_SIZES + formatSettings(new Map([...parameters, ...fixed])),
  };
  const settings: Record<string, string> = {
    // A trial has no session, so the sessions' libraries are preloaded too.
    shared_preload_libraries: [...server, ...session].map((library) => `"${library}"`).join(),
    // The running server is using the huge pages.
    huge_pages: "off",
    logging_collector: "off",
    log_destination: "stderr",
    log_min_messages: "warning",
    log_line_prefix: "%m ",
    ssl: tls ? "on" : "off",
  };
  if (tls) {
    settings.ssl_cert_file = tls.cert;
    settings.ssl_key_file = tls.key;
    settings.ssl_ca_file = tls.ca;
  }

  const result = await runTrial(setup, files, settings);
  if (hasLoadedFiles(result)) return INVALID_VALUE.exec(result.stderr)?.[1] ?? null;
  return FATAL_ERROR.exec(result.stderr)?.[1] ?? lastLines(result.stderr);
}

/** Runs `postgres -C` to print a setting of a directory. This starts no server. */
export function showSetting(binaries: Binaries, directory: string, name: string): Promise<SubprocessResult> {
  return runCommand(join(binaries.dir, "postgres"), ["-C", name, "-D", directory], { timeoutMs: CHECK_TIMEOUT_MS });
}

/** Extracts PostgreSQL's error messages, without locations and follow-up errors. */
function extractErrors(log: string): string {
  const messages = [...log.matchAll(/ (?:LOG|DETAIL|HINT): +(.*)/g)].map(([, text = ""]) =>
    text.replace(/ in file ".*" line \d+$/, "")
  );
  const faults = messages.filter((text) => !text.startsWith("skipping missing"));
  return faults.length > 0 ? faults.join(" | ") : lastLines(log);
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
    return multiline.map(({ name }) => ({ name, why: "it has more than one line; write one rule for each" }));
  }

  const malformed = rules.filter((entry) => isMap(entry) && !MAP_RULE.test(entry.rule));
  if (malformed.length > 0) {
    return malformed.map(({ name }) => ({ name, why: "write it as map NAME SYSTEM_USER ROLE" }));
  }

  // Rule n goes on line n of one file, and that line is blank in the other, so an error's line identifies the rule.
  // References such as `@file` are relative to the real data directory.
  const lines = rules.map((entry) =>
    isMap(entry) ? "\n" : `${entry.rule.replaceAll(/(?<=[\s,])@(?=[^\s/"])/g, () => `@${dataDir}/`)}\n`
  );
  const log = await tryAuthFiles(setup, {
    "pg_hba.conf": `${lines.join("")}local all all reject\n`,
    "pg_ident.conf": rules.map((entry) => formatMaps([entry]) || "\n").join(""),
  });
  if (log === null) return [];

  const faults: RuleProblem[] = [];
  for (const [, why = "", line] of log.matchAll(RULE_ERROR)) {
    // A hostssl rule without TLS is harmless: it never matches.
    if (why.includes("cannot match because")) continue;
    faults.push({ name: rules[Number(line) - 1]?.name ?? null, why: withoutPasswords(why) });
  }
  return faults.length > 0 ? faults : [{ name: null, why: lastLines(log) }];
}

/**
 * Returns PostgreSQL's log if it refuses certificates or pg_hba rules, and otherwise null.
 *
 * @throws {InstanceError} If the trial could not run.
 */
async function tryAuthFiles(
  setup: TrialSetup,
  files: Readonly<Record<string, string>>,
  settings: Readonly<Record<string, string>> = {},
): Promise<string | null> {
  const result = await runTrial(setup, files, { max_connections: "5", ...settings });
  // An invalid pg_ident.conf is only logged, and does not prevent the start.
  if (hasLoadedFiles(result)) return / LOG: +invalid regular expression/.test(result.stderr) ? result.stderr : null;
  if (/ FATAL: +(?:could not load|check of private|private key)/.test(result.stderr)) return result.stderr;
  throw commandFailed("Asking PostgreSQL about rules or certificates", result, "Fix the cause; pgraft will retry");
}
