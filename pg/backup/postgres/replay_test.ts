import { assertEquals } from "@std/assert";
import { join } from "node:path";
import { withTempDirectory } from "../../../tests/kits/base/directory.ts";
import type { RestorePlan } from "../archive/mod.ts";
import { runReplay } from "./replay.ts";
import type { TemporaryServerOptions } from "./temporary_server.ts";
import type { WalFeed } from "./wal_feed.ts";

/** Replays with a shell script in place of PostgreSQL. Returns the kind of the result, or the name of the error. */
function replayWith(script: string): Promise<string> {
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

    const replay = runReplay(plan, "postgres", destination, feed, { kind: "latest" });
    return await replay.then(({ kind }) => kind, ({ name }) => name);
  });
}

function logAndExit(line: string): string {
  return `echo '${line}' >&2; exit 1`;
}

Deno.test("a replay reports that its postmaster was killed", async () => {
  assertEquals(await replayWith("kill -KILL $$"), "ProcessKilled");
});

Deno.test("a replay reports that its startup process was killed", async () => {
  const script = logAndExit("LOG:  startup process (PID 7) was terminated by signal 9: Killed");

  assertEquals(await replayWith(script), "ProcessKilled");
});

Deno.test("a replay that is killed after the promotion reports the kill, not the failed connection", async () => {
  assertEquals(await replayWith("echo ready >postmaster.pid; kill -KILL $$"), "ProcessKilled");
});

Deno.test("a crash, or a restore_command that aborts recovery, does not count as a kill", async () => {
  const crash = "LOG:  startup process (PID 7) was terminated by signal 11: Segmentation fault";
  const abort = 'FATAL:  could not restore file "x" from archive: child process was terminated by signal 9: Killed';

  const results = [await replayWith(logAndExit(crash)), await replayWith(logAndExit(abort))];

  assertEquals(results, ["exited", "exited"]);
});
