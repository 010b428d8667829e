import { join } from "node:path";
import type { DedicatedConnection } from "./connection.ts";
import { InstanceError } from "./errors.ts";
import { lastLines } from "./faults.ts";
import type { InstanceContext } from "./instance_context.ts";
import { runCommand } from "./processes.ts";

/** How long an edit of a file may take. */
const EDIT_TIMEOUT_MS = 5_000;

/** How long PostgreSQL may take to read its files. */
const READ_TIMEOUT_MS = 10_000;

/** A configuration line that makes PostgreSQL reject all settings. */
export interface BadLine {
  readonly file: string;
  readonly line: number;
  readonly why: string;
  /** The setting's name; null if the line cannot be parsed. */
  readonly name: string | null;
}

/** A value that cannot be applied, or needs a restart, does not block other settings. */
const BAD_LINES = `
  select sourcefile as file, sourceline as line, error as why, name
    from pg_catalog.pg_file_settings
   where error <> 'setting could not be applied'
     and error not like '%without restarting the server'
     and sourcefile is not null`;

/** Finds the lines that prevent a reload. */
export async function findBadLines(
  connection: DedicatedConnection,
  timeoutMs: number,
): Promise<BadLine[]> {
  return await connection.run<BadLine>(BAD_LINES, [], timeoutMs);
}

const SAID =
  /^[^"]*LOG: +(syntax error|unrecognized configuration parameter "([^"]*)") in file "([^"]+)" line (\d+)/gm;

/**
 * Finds the lines that prevent a start. It uses `postgres -C`, because any client can inject text into the server
 * log.
 */
export async function findUnreadableLines(
  context: InstanceContext,
): Promise<BadLine[]> {
  const { clock, dataDir, options: { binaries } } = context;
  const { stderr } = await runCommand(
    join(binaries.dir, "postgres"),
    ["-D", dataDir, "-C", "server_version"],
    { clock, timeoutMs: READ_TIMEOUT_MS },
  );
  return [...stderr.matchAll(SAID)].map(
    ([, why = "", name = null, file = "", line]) => ({
      file,
      line: Number(line),
      why,
      name,
    }),
  );
}

/**
 * Comments out lines that make PostgreSQL reject all settings. Otherwise its upstream could not be changed or
 * cleared, which would block a failover (R12).
 */
export async function disableBadLines(
  context: InstanceContext,
  bad: readonly BadLine[],
): Promise<void> {
  for (const [file, lines] of Map.groupBy(bad, (one) => one.file)) {
    await commentOut(context, file, lines);
    for (const { line, why, name } of lines) {
      if (leaveOut(context, name)) continue;
      context.options.log(
        "warning",
        `Line ${line} of "${file}" kept PostgreSQL from all of its settings (${why}), and is a comment now: correct it`,
      );
    }
  }
}

/**
 * Drops an unknown user parameter, which pgraft would otherwise write again. Returns whether it was a user parameter.
 */
function leaveOut(
  { parameters, options }: InstanceContext,
  unknown: string | null,
): boolean {
  const name = unknown?.toLowerCase();
  const known = [...parameters.current].filter(([one]) =>
    one.toLowerCase() !== name
  );
  if (known.length === parameters.current.size) return false;
  parameters.current = new Map(known);
  options.log(
    "warning",
    `PostgreSQL does not know the parameter "${unknown}", which is left out: correct it in [postgresql.parameters], or with pgraft ctl config set`,
  );
  return true;
}

async function commentOut(
  { clock }: InstanceContext,
  file: string,
  bad: readonly BadLine[],
): Promise<void> {
  const edits = bad.flatMap(({ line }) => ["-e", `${line}s/^/# pgraft: /`]);
  const { code, stderr } = await runCommand(
    "sed",
    ["-i", ...edits, "--", await Deno.realPath(file)],
    { clock, timeoutMs: EDIT_TIMEOUT_MS },
  );
  if (code === 0) return;
  const lines = bad.map(({ line }) => line).join(", ");
  throw new InstanceError(
    "bad_setting",
    `PostgreSQL takes no setting at all for the sake of line ${lines} of "${file}", which could not be changed (${
      lastLines(stderr)
    }): correct it`,
  );
}
