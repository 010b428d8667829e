/**
 * Validates parameters with PostgreSQL's own binary, without a running server. It reports such errors only in its log,
 * so the functions here have to parse that text.
 *
 * @module
 */
import { join } from "node:path";
import { splitLibraries } from "../../../base/mod.ts";
import type { Binaries } from "../host/binaries.ts";
import { lastLines } from "../host/command_errors.ts";
import { writeDurably } from "../host/disk.ts";
import type { TlsFiles } from "../host/options.ts";
import { runCommand, type SubprocessResult } from "../host/subprocess.ts";
import { fixedSettings } from "./settings.ts";
import { formatSettings } from "./syntax.ts";
import { hasLoadedFiles, inScratchDir, runTrial, type TrialSetup, WAL_SIZES } from "./trial_start.ts";

/** The timeout of an offline parameter check. */
const CHECK_TIMEOUT_MS = 10_000;
/** The include directives of postgresql.conf. */
const INCLUDE = /^include(?:_dir|_if_exists)?$/i;
/** Captures a complaint about a value, which does not prevent the start. */
const INVALID_VALUE = / (?:WARNING|LOG(?=: +invalid list)): +(invalid .*|.* is outside the valid range.*)/;
const FATAL_ERROR = /(?: FATAL|^postgres): +(.*)/m;

/**
 * Returns PostgreSQL's error for an invalid name or value; null if there is none. The parameters are passed in a file,
 * because values may be secret and process arguments are public.
 */
export async function findParameterFault(
  binaries: Binaries,
  runDir: string,
  parameters: ReadonlyMap<string, string>,
): Promise<string | null> {
  // PostgreSQL would follow such a name as a directive instead of rejecting it.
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
      // PostgreSQL looks up the bare names of this list in its plugins directory.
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
    // The running server may hold all of the available huge pages.
    huge_pages: "off",
    // The log is parsed below, so its destination and format must not depend on the user's parameters.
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
  // Every trial exits with an error for lack of WAL. A FATAL message matters only if it did not get that far.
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
  // The scratch directory has no postgresql.auto.conf, which PostgreSQL mentions but tolerates.
  const faults = messages.filter((text) => !text.startsWith("skipping missing"));
  return faults.length > 0 ? faults.join(" | ") : lastLines(log);
}
