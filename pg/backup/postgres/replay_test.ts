// Tests how the WAL replay of a restore tells a kill from outside, as by the OOM killer, from a failure of PostgreSQL.

import { assertEquals, assertRejects } from "@std/assert";
import { join } from "node:path";
import { withTempDirectory } from "../../../tests/kits/base/directory.ts";
import type { RestorePlan } from "../archive/mod.ts";
import { runReplay } from "./replay.ts";
import type { TemporaryServerOptions } from "./temporary_server.ts";
import type { WalFeed } from "./wal_feed.ts";

/** Replays with a shell script in place of the `postgres` program. The stubs have only what the replay reads. */
function replayWith(script: string): ReturnType<typeof runReplay> {
  return withTempDirectory(async (directory) => {
    await Deno.writeTextFile(join(directory, "postgres"), `#!/bin/sh\ncd ${directory}\n${script}\n`, { mode: 0o755 });
    await Deno.mkdir(join(directory, "global"));
    await Deno.writeTextFile(join(directory, "global", "pg_control"), "");
    const plan = { backup: { id: "b1" }, wal: { history: [{ timeline: 1 }] } } as unknown as RestorePlan;
    const feed = { requireNothingWithheld: () => {} } as WalFeed;
    const destination = {
      binaries: { dir: directory, major: 18 },
      dataDir: directory,
      socketDir: directory,
      port: 5432,
      parameters: new Map(),
      purpose: "temporary",
      signal: new AbortController().signal,
    } as unknown as TemporaryServerOptions;

    return await runReplay(plan, "postgres", destination, feed, { kind: "latest" });
  });
}

const KILL_ITSELF = "kill -KILL $$";
/** The server reports in its PID file that recovery has ended. */
const REPORT_READY = "echo ready >postmaster.pid";

function logAndExit(line: string): string {
  return `echo '${line}' >&2; exit 1`;
}

Deno.test("a replay reports that its postmaster was killed", async () => {
  const error = await assertRejects(() => replayWith(KILL_ITSELF), Error);

  assertEquals(error.name, "ProcessKilled");
});

Deno.test("a replay reports that its startup process was killed", async () => {
  const script = logAndExit("LOG:  startup process (PID 7) was terminated by signal 9: Killed");

  const error = await assertRejects(() => replayWith(script), Error);

  assertEquals(error.name, "ProcessKilled");
});

Deno.test("a replay that is killed after the promotion reports the kill, not the failed connection", async () => {
  const error = await assertRejects(() => replayWith(`${REPORT_READY}; ${KILL_ITSELF}`), Error);

  assertEquals(error.name, "ProcessKilled");
});

Deno.test("a crash of the startup process does not count as a kill", async () => {
  const script = logAndExit("LOG:  startup process (PID 7) was terminated by signal 11: Segmentation fault");

  const result = await replayWith(script);

  assertEquals(result.kind, "exited");
});

Deno.test("a restore_command that aborts recovery does not count as a kill", async () => {
  const line = 'FATAL:  could not restore file "x" from archive: child process was terminated by signal 9: Killed';

  const result = await replayWith(logAndExit(line));

  assertEquals(result.kind, "exited");
});
