/**
 * Reloads the configuration, and confirms that the server has applied it. Sending SIGHUP proves nothing: the postmaster
 * may be slow to handle it, or may reject the files.
 *
 * @module
 */
import { present, sendSignal } from "../../../base/mod.ts";
import type { BadLine } from "../config/bad_lines.ts";
import type { ConfigFiles } from "../config/files.ts";
import { CLOCK, pollFor } from "../host/polling.ts";
import type { Connections, RunSql } from "./connection.ts";
import { hasReacted } from "./ping.ts";
import type { Processes } from "./postmaster.ts";
import { HBA_FAULT } from "./status.ts";

/** If a reload takes longer than this, the files are checked for bad lines. */
const CHECK_FILES_AFTER_MS = 100;
/** Selects a {@linkcode ReloadStatus}. $1 is the time just before the signal. */
const LOADED = `select pg_catalog.pg_conf_load_time() > $1::pg_catalog.timestamptz as loaded, (${HBA_FAULT}) as fault`;

/** Selects the lines that block a reload. A value that cannot be applied, or needs a restart, blocks nothing else. */
const BAD_LINES = `
  select sourcefile as file, sourceline as line, error as why, name
    from pg_catalog.pg_file_settings
   where error <> 'setting could not be applied'
     and error not like '%without restarting the server'
     and sourcefile is not null`;

const NOW = "select pg_catalog.clock_timestamp()::pg_catalog.text as now";

interface ReloadStatus {
  /** Whether the configuration was loaded after the signal. */
  readonly loaded: boolean;
  /** The first error in pg_hba.conf; null for none. */
  readonly fault: string | null;
}

interface ReloadTarget {
  readonly processes: Processes;
  readonly connections: Connections;
  readonly files: ConfigFiles;
}

/**
 * Sends SIGHUP, and waits until new sessions use the new files. Lines that block the reload are commented out. Returns
 * null at the timeout.
 */
export async function reloadAndConfirm(
  { processes, connections, files }: ReloadTarget,
  timeoutMs: number,
): Promise<ReloadStatus | null> {
  const pid = await processes.requirePid();
  const signalReload = (): void => sendSignal(pid, "SIGHUP");

  // Signal even if this query fails, because the new files may be what releases the lock that it waits for.
  const [before] = await connections.run<{ now: string }>("control", NOW, [], timeoutMs).finally(signalReload);
  // The load time is compared by the server's clock, and the wait is measured by the agent's.
  const since = present(before, "answer").now;
  const signaledAtMs = CLOCK.nowMs();

  // Fast path. The postmaster handles a signal before it accepts a later connection. So once it has answered a ping, it
  // has reloaded and signaled its children, and an existing session shows whether the files were valid.
  if (hasReacted(await processes.ping(timeoutMs))) {
    const [status] = await connections.run<ReloadStatus>("control", LOADED, [since], timeoutMs);
    if (status?.loaded) return status;
  }

  // Slow path. Each new session inherits what the postmaster had loaded when it was forked.
  const check = async (run: RunSql): Promise<ReloadStatus | null> => {
    const [status] = await run<ReloadStatus>(LOADED, since);
    if (status?.loaded) return status;
    if (CLOCK.nowMs() - signaledAtMs < CHECK_FILES_AFTER_MS) return null;

    // The postmaster has probably rejected the files. Disable the offending lines, and let the next poll check again.
    const badLines = await run<BadLine>(BAD_LINES);
    await files.disableBadLines(badLines);
    if (badLines.length > 0) signalReload();
    return null;
  };
  return await pollFor(timeoutMs, () => connections.session({ timeoutMs }, check));
}
