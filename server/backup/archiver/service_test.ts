import { assertEquals, assertRejects } from "@std/assert";
import { pollUntil, systemClock } from "../../../base/mod.ts";
import { type CommandProgress, NO_ARCHIVE } from "../../../pg/backup/archive/mod.ts";
import { manualClock } from "../../../tests/kits/raft/http/clock_kit.ts";
import { idleNode } from "../../../tests/kits/server/node_kit.ts";
import type { StatePart } from "../../platform/state/machine.ts";
import type { LocalPostgres } from "../../postgres/local_postgres.ts";
import { ARCHIVE as ARCHIVE_PART, BackupMember } from "../member.ts";
import { awaitFinalUpload, BackupService } from "./service.ts";

/** The service's background loops, each of which has one timer while it runs. */
const LOOP_COUNT = 3;

Deno.test("the backup service has timers only while there is something to archive", async () => {
  const root = await Deno.makeTempDir();
  const { local: node, sql: { context: { ha } } } = await idleNode([
    `--node-data-dir=${root}`,
    `--postgresql-data-dir=${root}/data`,
  ]);

  // Replace the node's clock and its replicated state, so that the test can switch archiving on and off.
  const clock = manualClock();
  let state = NO_ARCHIVE;
  let notifyChange = (): void => {};
  const onChange = (listener: () => void): () => void => {
    notifyChange = listener;
    return () => {};
  };
  node.lifecycle.enter("running");
  Object.assign(node, { clock, raft: { onChange } });
  const stateOf = node.state.bind(node);
  Object.assign(node, { state: (part: StatePart) => part === ARCHIVE_PART ? state : stateOf(part) });

  const standby = { role: "standby", epoch: 1 };
  const { servingInstance } = BackupMember.prototype;
  Object.assign(BackupMember.prototype, { servingInstance: () => Promise.resolve(standby) });
  const instance = { data: { socketDir: root } };
  const service = new BackupService(
    ha,
    { instance } as unknown as LocalPostgres,
    () => ({ revision: 0, count: 0, commands: [] }),
  );

  /** Sets the progress of archive_command (null if there is none), and waits for `count` timers. */
  const assertTimersAfter = async (command: CommandProgress | null, count: number): Promise<void> => {
    state = { ...NO_ARCHIVE, command };
    notifyChange();
    const limits = { clock: systemClock(), everyMs: 1, timeoutMs: 10_000 };
    await pollUntil(() => clock.timers() === count || null, limits);
    assertEquals(clock.timers(), count);
  };

  try {
    await assertTimersAfter({ systemId: "7", timeline: 1, lsn: 0 }, LOOP_COUNT);
    await assertTimersAfter(null, 0);
    await assertTimersAfter({ systemId: "7", timeline: 1, lsn: 0 }, LOOP_COUNT);
  } finally {
    await service[Symbol.asyncDispose]();
    Object.assign(BackupMember.prototype, { servingInstance });
    await Deno.remove(root, { recursive: true });
  }
});

Deno.test("awaitFinalUpload() times out with an error that names both reading and uploading", async () => {
  const clock = manualClock();
  const waiting = awaitFinalUpload(new Promise(() => {}), clock);

  clock.pass(5000);
  await assertRejects(() => waiting, Error, "reading and uploading the WAL took more than");
});
