import type { PlantedBug } from "./patch.ts";

/** A bug in code that the simulators replace, so that only real faults reach it. */
export interface StandBug extends Pick<PlantedBug, "name" | "edits"> {
  /** The script in docs/examples/faults that must fail. */
  readonly script: string;
}

function bug(
  name: string,
  script: string,
  ...edits: readonly [file: string, old: string, planted: string][]
): StandBug {
  return { name, script, edits: edits.map(([file, old, planted]) => ({ file, old, new: planted })) };
}

/** The bugs that the fault stand must catch. */
export const STAND_BUGS: readonly StandBug[] = [
  bug(
    "seal_keeps_the_stream",
    "slow-seal",
    ["pg/agent/steps/streaming.ts", "    await this.#files.write({ upstream: null });\n", ""],
    ["pg/agent/steps/streaming.ts", "    await pg.sessions.stopReceiving({ timeoutMs: CUT_TIMEOUT_MS });\n", ""],
    [
      "pg/agent/observe/standby.ts",
      "receiver: receiver !== null ||\n        (observation",
      "receiver: false &&\n        (observation",
    ],
    ["pg/agent/observe/standby.ts", "streaming ? null : this.readWalEnd(", "this.readWalEnd("],
  ),
  bug(
    "fence_trusts_the_clock",
    "clock-jumps",
    [
      "pg/agent/observe/leader_contact.ts",
      "hasLeader()) this.#leaderSeenAtMs = nowMs",
      "hasLeader()) this.#leaderSeenAtMs = Date.now()",
    ],
    ["pg/agent/observe/leader_contact.ts", "return this.ctx.nowMs -", "return Date.now() -"],
  ),
  bug("router_keeps_old_sessions", "frozen-node", [
    "server/router/data_path/loop/rerouting.ts",
    "? target.epoch === epoch :",
    "? true :",
  ]),
  bug("postgres_does_not_sync", "any-majority", [
    "pg/instance/config/settings.ts",
    '["fsync", "on"]',
    '["fsync", "off"]',
  ]),
  bug("raft_log_not_synced", "any-majority", ["raft/log/log_writer.ts", "log.file.syncData()", "Promise.resolve()"]),
  bug("guard_never_acts", "dead-agent", [
    "pg/agent/steps/guard.ts",
    "startGuard({ postmaster, graceMs })",
    "startGuard({ postmaster, graceMs: 600_000 })",
  ]),
  bug("free_space_misread", "full-disk", [
    "pg/instance/host/disk.ts",
    "freeBytes: bavail * bsize",
    "freeBytes: blocks * bsize",
  ]),
  bug("fence_ignores_standbys", "raft-stalls", ["pg/agent/observe/write_probe.ts", ", newest.startedAtMs)", ")"]),
  bug("commits_do_not_wait", "majority-lost", [
    "pg/instance/config/settings.ts",
    '["fsync", "on"],',
    '["fsync", "on"], ["synchronous_commit", "local"],',
  ]),
];
