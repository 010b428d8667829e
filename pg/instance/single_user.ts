import { join } from "node:path";
import type { InstanceContext } from "./instance_context.ts";
import { runCommand, type SubprocessResult } from "./processes.ts";

const TIMEOUT_MS = 60_000;

/** An adopted database's search_path may include schemas that any user can write to. */
const OWN_PATH = "SET search_path = pg_catalog, pg_temp";

/** Statements may hold passwords, so none is logged. There are no standbys to wait for. */
const QUIET = [
  "log_min_error_statement=panic",
  "log_statement=none",
  "log_min_duration_statement=-1",
  "synchronous_commit=local",
  "logging_collector=off",
  "log_destination=stderr",
  "exit_on_error=on",
].flatMap((setting) => ["-c", setting]);

/**
 * Runs statements, one a line, in single-user mode: no port, no other session, and passwords come over a
 * pipe. The server must be stopped, and must not be a standby.
 */
export async function runSingle(
  context: Pick<InstanceContext, "clock" | "options">,
  dataDir: string,
  statements: readonly string[],
  settings: ReadonlyMap<string, string> = new Map(),
  database = "postgres",
): Promise<SubprocessResult> {
  const { binaries } = context.options;
  const more = [...settings].flatMap((
    [name, value],
  ) => ["-c", `${name}=${value}`]);
  return await runCommand(
    join(binaries.dir, "postgres"),
    ["--single", "-D", dataDir, ...more, ...QUIET, database],
    {
      clock: context.clock,
      timeoutMs: TIMEOUT_MS,
      stdin: `${[OWN_PATH, ...statements].join("\n")}\n`,
    },
  );
}
