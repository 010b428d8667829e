/**
 * Finds and disables the configuration lines that keep PostgreSQL from starting or reloading. One bad line makes it
 * reject all settings, including a change of upstream, so a typo could otherwise block a failover.
 *
 * @module
 */
import { readTextFileIfExists } from "../../../base/mod.ts";
import { lastLines } from "../host/command_errors.ts";
import { runCommand } from "../host/subprocess.ts";
import type { DataDir } from "../host/data_dir.ts";
import { InstanceError } from "../host/errors.ts";
import { showSetting } from "./parameter_checks.ts";
import { ownedReason } from "./settings.ts";
import { parseSettingLine } from "./syntax.ts";

/** How long an edit of a file may take. */
const EDIT_TIMEOUT_MS = 5_000;
/** Captures the message, parameter, file and line of an error. PostgreSQL has no structured output for them. */
const PARSE_ERROR =
  /^[^"]*LOG: +(syntax error|unrecognized configuration parameter "([^"]*)") in file "([^"]+)" line (\d+)/gm;

const SHARED_MEMORY_ERROR = /could not (?:map|create) .*shared memory/;
const SHARED_MEMORY_SETTINGS = ["shared_buffers", "huge_pages"];

/** A configuration line that makes PostgreSQL reject all settings. */
export interface BadLine {
  readonly file: string;
  readonly line: number;
  readonly why: string;
  /** The parameter's name if PostgreSQL does not recognize it; null for any other error. */
  readonly name: string | null;
}

/** Finds syntax errors and unknown parameters. It runs `postgres -C`, because clients can forge server log lines. */
export async function findUnparsableLines({ options, path }: DataDir): Promise<BadLine[]> {
  const { stderr } = await showSetting(options.binaries, path, "server_version");
  return Array.from(stderr.matchAll(PARSE_ERROR), (match) => {
    const [, why = "", name = null, file = "", line] = match;
    return { file, line: Number(line), why, name };
  });
}

/** A line that ALTER SYSTEM has written. */
interface Alteration {
  readonly line: number;
  readonly name: string;
  readonly value: string;
}

interface FailedStart {
  /** The error, which quotes the end of PostgreSQL's log. */
  readonly error: string;
  /** The settings that pgraft itself has written to postgresql.auto.conf. */
  readonly rendered: ReadonlyMap<string, string>;
  /** Runs a trial start with these settings added to the user's parameters. Returns its error, or null. */
  readonly tryWith: (alterations: readonly Alteration[]) => Promise<string | null>;
}

/** Finds the lines of postgresql.auto.conf that demonstrably caused a failed start. */
export async function findFatalAlterations(
  file: string,
  { error, rendered, tryWith }: FailedStart,
): Promise<BadLine[]> {
  const alterations: Alteration[] = [];
  const lines = (await readTextFileIfExists(file) ?? "").split("\n");
  for (const [index, text] of lines.entries()) {
    const setting = parseSettingLine(text);
    if (setting === null) continue;
    const isManagedByPgraft = rendered.has(setting.name) || ownedReason(setting.name) !== null;
    if (isManagedByPgraft) continue;
    alterations.push({ line: index + 1, ...setting });
  }
  if (alterations.length === 0) return [];

  // Blame them only if a trial fails with them and succeeds without them.
  const areToBlame = await tryWith(alterations) !== null && await tryWith([]) === null;

  const badLines: BadLine[] = [];
  for (const alteration of alterations) {
    const { line, name } = alteration;
    let fault: string | null = null;
    // A trial overrides the memory settings, so only the real start's log can implicate them.
    const exceedsMemory = SHARED_MEMORY_SETTINGS.includes(name) && SHARED_MEMORY_ERROR.test(error);
    if (exceedsMemory) fault = "there is not enough memory";
    else if (areToBlame) fault = await tryWith([alteration]);

    if (fault !== null) badLines.push({ file, line, name: null, why: `ALTER SYSTEM set ${name}: ${fault}` });
  }
  return badLines;
}

/** Turns lines of a file, counted from 1, into comments. */
export async function commentOut(file: string, lines: readonly number[]): Promise<void> {
  const edits = lines.flatMap((line) => ["-e", `${line}s/^/# pgraft: /`]);
  // `sed -i` would replace a symlink with a regular file, so it is given the real path.
  const { code, stderr } = await runCommand("sed", ["-i", ...edits, "--", await Deno.realPath(file)], {
    timeoutMs: EDIT_TIMEOUT_MS,
  });
  if (code === 0) return;
  throw new InstanceError(
    "bad_setting",
    `PostgreSQL rejects the configuration because of line ${lines.join(", ")} of "${file}", which could not be ` +
      `commented out (${lastLines(stderr)}). Correct the file`,
  );
}
