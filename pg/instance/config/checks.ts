/** Validates parameters, pg_hba rules and certificates with PostgreSQL's own binary, without a running server. */
import { createPrivateKey, X509Certificate } from "node:crypto";
import { join } from "node:path";
import { destroyPath, messageOf, pathExists, splitLibraries, whyUnreadable } from "../../../base/mod.ts";
import type { NamedHbaRule } from "../../cluster/mod.ts";
import type { Binaries } from "../host/binaries.ts";
import type { InstanceOptions, TlsFiles } from "../host/data_dir.ts";
import { makePrivate, writeDurably } from "../host/disk.ts";
import { InstanceError } from "../host/errors.ts";
import { formatMaps, isMap, isOneLine, withoutPasswords } from "./hba.ts";
import { commandFailed, lastLines, runCommand, settingFlags, type SubprocessResult } from "../host/processes.ts";
import { fixedSettings, formatSettings, ownedReason } from "./settings.ts";

/** The timeout of an offline parameter check. */
const CHECK_TIMEOUT_MS = 10_000;
/** The include directives of postgresql.conf. */
const INCLUDE = /^include(?:_dir|_if_exists)?$/i;
/** How long PostgreSQL may take to read its files in a trial start, and to make the directory for that. */
const TRIAL_TIMEOUT_MS = 30_000;
/** The directories that a postmaster needs before it reads pg_hba.conf. */
const DIRECTORIES = ["global", "pg_dynshmem", "pg_notify", "pg_replslot", "pg_stat", "pg_stat_tmp"];

/** Minimal memory and a private socket. */
const SETTINGS: Readonly<Record<string, string>> = {
  listen_addresses: "",
  unix_socket_directories: ".",
  shared_buffers: "128kB",
  dynamic_shared_memory_type: "mmap",
};
/** A postmaster needs two WAL segments in each, which the defaults are not for every size. A trial writes no WAL. */
const WAL_SIZES = "min_wal_size = 2GB\nmax_wal_size = 2GB\n";
/** A name in pg_ident.conf that is neither a list nor a file. */
const IDENT_NAME = String.raw`\s+(?!@)(?:"[^"]+"|[^\s"#,])+`;
const MAP_RULE = new RegExp(`^map(?:${IDENT_NAME}){3}\\s*$`);
const FAULT = / LOG: +(.*)\n(?:.* (?:DETAIL|HINT): .*\n)*.* CONTEXT: +line (\d+) of /g;

/** A PostgreSQL setting in the node's file that PostgreSQL or pgraft rejects. */
interface PostgresConfigProblem {
  /** The setting in `[postgresql]`, or the section below it. */
  readonly of: "parameters" | "hba" | "tls_cert";
  /** The parameter or rule; null if none is named. */
  readonly name: string | null;
  readonly why: string;
}

/** Where a check runs. */
interface TrialSetup {
  readonly binaries: Binaries;
  /** The parent of the temporary directory. */
  readonly runDir: string;
  /**
   * A data directory of the same major version to copy pg_control from. With null, initdb creates one, which takes a
   * second.
   */
  readonly model: string | null;
}

/** Validates the PostgreSQL settings in the node's file. Leaves no files. */
export async function checkPostgresConfig(
  binaries: Binaries,
  { parameters, hbaRules, dataDir, tls }: Pick<InstanceOptions, "parameters" | "hbaRules" | "dataDir" | "tls">,
): Promise<PostgresConfigProblem[]> {
  const runDir = await Deno.makeTempDir({ prefix: "pgraft-check-" });
  // If the data directory is unreadable, initdb creates a template.
  const model = await templateDataDir(dataDir, binaries).catch(() => null);
  const setup = { binaries, runDir, model };
  try {
    const rules = await checkHbaRules(setup, hbaRules, dataDir);
    const problems: PostgresConfigProblem[] = [];
    const names = [...parameters.keys()];
    for (const name of names) {
      const reason = ownedReason(name);
      if (reason) problems.push({ of: "parameters", name, why: `pgraft owns it: ${reason}; remove it` });
    }
    const why = names.length > 0 ? await findParameterFault(binaries, runDir, parameters) : null;
    if (why !== null) {
      problems.push({ of: "parameters", name: names.find((one) => why.includes(`"${one}"`)) ?? null, why });
    }
    for (const fault of rules) problems.push({ of: "hba", ...fault });
    const tlsFault = tls ? await findTlsFault(setup, tls).catch(messageOf) : null;
    if (tlsFault !== null) problems.push({ of: "tls_cert", name: null, why: tlsFault });
    return problems;
  } finally {
    await destroyPath(runDir, { kind: "scratch" });
  }
}

async function findTlsFault(setup: TrialSetup, tls: TlsFiles): Promise<string | null> {
  const said = await runTrialStart(setup, { ...await readTls(tls), "pg_hba.conf": "local all all reject\n" }, {
    ssl: "on",
    ssl_cert_file: "cert",
    ssl_key_file: "key",
    ssl_ca_file: "ca",
  });
  if (said === null) return null;
  const why = / FATAL: +(.*)/.exec(said)?.[1] ?? said;
  return why.replace(/"(cert|key|ca)"/, (_, kind: keyof TlsFiles) => tls[kind]);
}

async function inScratchDir<T>(runDir: string, use: (directory: string) => Promise<T>): Promise<T> {
  const directory = join(runDir, `check-${crypto.randomUUID()}`);
  try {
    await makePrivate(directory);
    return await use(directory);
  } finally {
    await destroyPath(directory, { kind: "scratch" });
  }
}

/**
 * Returns null if parameters are valid. They are passed in a file, because values may be secret and process arguments
 * are public.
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
    return code === 0 ? null : refusalIn(stderr);
  });
}

/** The libraries that parameters name: those that the server loads, and those that each session does. */
export function librariesOf(parameters: Readonly<Record<string, string>>): Record<"server" | "session", string[]> {
  const listed = (name: string): string[] => splitLibraries(parameters[name]);
  return {
    server: ["shared_preload_libraries", "archive_library", "oauth_validator_libraries"].flatMap(listed),
    session: [
      ...listed("session_preload_libraries"),
      ...listed("local_preload_libraries").map((one) => one.includes("/") ? one : `$libdir/plugins/${one}`),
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
  const given = { parameters, least: new Map(), major: setup.binaries.major };
  const log = await runTrial(setup, {
    "pg_hba.conf": "local all all reject\n",
    "postgresql.conf": WAL_SIZES + formatSettings(new Map([...parameters, ...fixedSettings(given)])),
  }, {
    shared_preload_libraries: [...server, ...session].map((one) => `"${one}"`).join(),
    // The running server has the huge pages.
    huge_pages: "off",
    ...{ logging_collector: "off", log_destination: "stderr", log_min_messages: "warning", log_line_prefix: "%m " },
    ...tls ? { ssl: "on", ssl_cert_file: tls.cert, ssl_key_file: tls.key, ssl_ca_file: tls.ca } : { ssl: "off" },
  });
  const [, warning = null] =
    / (?:WARNING|LOG(?=: +invalid list)): +(invalid .*|.* is outside the valid range.*)/.exec(log.stderr) ?? [];
  return hasLoadedFiles(log) ? warning : /(?: FATAL|^postgres): +(.*)/m.exec(log.stderr)?.[1] ?? lastLines(log.stderr);
}

/** Runs `postgres -C` to print a setting of a directory. This starts no server. */
export function showSetting(binaries: Binaries, directory: string, name: string): Promise<SubprocessResult> {
  return runCommand(join(binaries.dir, "postgres"), ["-C", name, "-D", directory], { timeoutMs: CHECK_TIMEOUT_MS });
}

/** Extracts PostgreSQL's error messages, without locations and follow-up errors. */
function refusalIn(said: string): string {
  const words = [...said.matchAll(/ (?:LOG|DETAIL|HINT): +(.*)/g)].map(([, text = ""]) =>
    text.replace(/ in file ".*" line \d+$/, "")
  );
  const faults = words.filter((text) => !text.startsWith("skipping missing"));
  return faults.length > 0 ? faults.join(" | ") : lastLines(said);
}

/**
 * Returns the rules that PostgreSQL's own parser refuses, with its messages.
 *
 * @throws {InstanceError} When it could not be asked.
 */
export async function checkHbaRules(
  setup: TrialSetup,
  rules: readonly NamedHbaRule[],
  dataDir: string,
): Promise<Omit<PostgresConfigProblem, "of">[]> {
  if (rules.length === 0) return [];
  const long = rules.filter((rule) => !isOneLine(rule));
  if (long.length > 0) {
    return long.map(({ name }) => ({ name, why: "it has more than one line; write one rule for each" }));
  }
  const malformed = rules.filter((one) => isMap(one) && !MAP_RULE.test(one.rule));
  if (malformed.length > 0) {
    return malformed.map(({ name }) => ({ name, why: "write it as map NAME SYSTEM_USER ROLE" }));
  }
  // Each rule has its own line number in both files. References such as `@file` are relative to the real directory.
  const lines = rules.map((one) =>
    isMap(one) ? "\n" : `${one.rule.replaceAll(/(?<=[\s,])@(?=[^\s/"])/g, () => `@${dataDir}/`)}\n`
  );
  const said = await runTrialStart(setup, {
    "pg_hba.conf": `${lines.join("")}local all all reject\n`,
    "pg_ident.conf": rules.map((one) => formatMaps([one]) || "\n").join(""),
  });
  if (said === null) return [];
  const faults = [...said.matchAll(FAULT)].flatMap(([, why = "", line]) =>
    // A hostssl rule without TLS is harmless: it never matches.
    why.includes("cannot match because")
      ? []
      : [{ name: rules[Number(line) - 1]?.name ?? null, why: withoutPasswords(why) }]
  );
  return faults.length > 0 ? faults : [{ name: null, why: lastLines(said) }];
}

/**
 * Returns PostgreSQL's log if it refuses certificates or pg_hba rules, and otherwise null.
 *
 * @throws {InstanceError} If the trial could not run.
 */
async function runTrialStart(
  setup: TrialSetup,
  files: Readonly<Record<string, string>>,
  settings: Readonly<Record<string, string>> = {},
): Promise<string | null> {
  const result = await runTrial(setup, files, { max_connections: "5", ...settings });
  // A postmaster goes on without a pg_ident.conf that it can't use.
  if (hasLoadedFiles(result)) return / LOG: +invalid regular expression/.test(result.stderr) ? result.stderr : null;
  if (/ FATAL: +(?:could not load|check of private|private key)/.test(result.stderr)) return result.stderr;
  throw commandFailed("Asking PostgreSQL about rules or certificates", result, "Fix the cause; pgraft will retry");
}

/** The startup process runs only after the files and libraries were loaded. */
function hasLoadedFiles({ stderr }: SubprocessResult): boolean {
  return /startup process \(PID \d+\) exited/.test(stderr);
}

/** Starts a postmaster that loads its configuration, and then exits for lack of data. */
function runTrial(
  { runDir, binaries, model }: TrialSetup,
  files: Readonly<Record<string, string>>,
  settings: Readonly<Record<string, string>>,
): Promise<SubprocessResult> {
  const limit = { timeoutMs: TRIAL_TIMEOUT_MS };
  return inScratchDir(runDir, async (directory) => {
    const from = model ?? join(directory, "model");
    if (model === null) {
      const made = await runCommand(join(binaries.dir, "initdb"), [
        "-D",
        from,
        "--no-sync",
        "--auth=reject",
        "--username=postgres",
      ], limit);
      if (made.code !== 0) throw commandFailed("initdb for the configuration check", made, "Fix the cause");
    }
    for (const name of DIRECTORIES) await makePrivate(join(directory, name));
    for (const name of ["PG_VERSION", "global/pg_control"]) {
      await Deno.copyFile(join(from, name), join(directory, name));
    }
    for (const [name, text] of Object.entries({ "pg_ident.conf": "", "postgresql.conf": WAL_SIZES, ...files })) {
      await Deno.writeTextFile(join(directory, name), text, { mode: 0o600 });
    }
    return await runCommand(join(binaries.dir, "postgres"), [
      "-D",
      directory,
      ...settingFlags(Object.entries({ ...SETTINGS, ...settings })),
    ], limit);
  });
}

/** Returns `dataDir` if it has a pg_control of this major version; otherwise null. */
export async function templateDataDir(dataDir: string, { major }: Binaries): Promise<string | null> {
  const isWhole = await pathExists(join(dataDir, "global/pg_control"));
  if (!isWhole) return null;
  const version = await Deno.readTextFile(join(dataDir, "PG_VERSION"));
  return parseInt(version, 10) === major ? dataDir : null;
}
/**
 * Reads certificates, and checks that the key matches.
 *
 * @throws {InstanceError} When a file can't be used.
 */
export async function readTls(tls: TlsFiles): Promise<TlsFiles> {
  const [cert, key, ca] = await Promise.all([
    readPem("tls_cert", tls.cert),
    readPem("tls_key", tls.key),
    readPem("tls_ca", tls.ca),
  ]);
  if (isPair(cert, key)) return { cert, key, ca };
  throw new InstanceError(
    "bad_setting",
    `tls_key in [postgresql] is ${tls.key}, which is not the key of the certificate in ${tls.cert}: name the two that were made together`,
  );
}

/** Files that cannot be parsed here are left for PostgreSQL to check. */
function isPair(cert: string, key: string): boolean {
  try {
    return new X509Certificate(cert).checkPrivateKey(createPrivateKey(key));
  } catch {
    return true;
  }
}

async function readPem(key: string, path: string): Promise<string> {
  let why = "it is no PEM file";
  try {
    const text = await Deno.readTextFile(path);
    if (/^-----BEGIN /m.test(text)) return text;
  } catch (error) {
    why = whyUnreadable(path, error);
  }
  throw new InstanceError(
    "bad_setting",
    `${key} in [postgresql] is ${path}, which cannot be used: ${why}; correct the path or the file`,
  );
}
