// The backup service of a node, which runs each step of archiving in a background loop.

import { assertEquals, assertRejects } from "@std/assert";
import { pollUntil, systemClock } from "../../../base/mod.ts";
import { type CommandProgress, NO_ARCHIVE } from "../../../pg/backup/archive/mod.ts";
import { manualClock } from "../../../tests/kits/raft/http/clock_kit.ts";
import { idleNode } from "../../../tests/kits/server/node_kit.ts";
import type { StatePart } from "../../platform/state/machine.ts";
import type { LocalPostgres } from "../../postgres/local_postgres.ts";
import { ARCHIVE as ARCHIVE_PART, BackupMember } from "../member.ts";
import { awaitFinalUpload, BackupService } from "./service.ts";

/** The loops keep unarchived WAL, feed archive_command and load the repository's code. Each has one timer. */
const LOOP_COUNT = 3;
/** How long a node that stops waits for its last WAL to be archived. */
const FINAL_UPLOAD_TIMEOUT_MS = 5000;

Deno.test("the backup service has timers only while there is something to archive", async () => {
  await using stack = new AsyncDisposableStack();
  const service = await startService(stack);

  service.setArchiving(true);
  await service.assertTimers(LOOP_COUNT);

  service.setArchiving(false);
  await service.assertTimers(0);

  service.setArchiving(true);
  await service.assertTimers(LOOP_COUNT);
});

Deno.test("awaitFinalUpload() times out if the upload never ends", async () => {
  const clock = manualClock();
  const endlessUpload = new Promise<never>(() => {});
  const waiting = awaitFinalUpload(endlessUpload, clock);

  clock.pass(FINAL_UPLOAD_TIMEOUT_MS);

  await assertRejects(() => waiting, Error, "reading and uploading the WAL took more than");
});

interface ServiceFixture {
  /** Changes the replicated state, so that there is an archive_command to run, or nothing at all to archive. */
  setArchiving(isOn: boolean): void;
  /** Waits until the service has this many timers. */
  assertTimers(count: number): Promise<void>;
}

/** Starts the backup service of a standby without PostgreSQL. Archiving is off at first. */
async function startService(stack: AsyncDisposableStack): Promise<ServiceFixture> {
  const root = stack.adopt(await Deno.makeTempDir(), (path) => Deno.remove(path, { recursive: true }));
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

  const { servingInstance } = BackupMember.prototype;
  Object.assign(BackupMember.prototype, { servingInstance: () => Promise.resolve({ role: "standby", epoch: 1 }) });
  stack.defer(() => void Object.assign(BackupMember.prototype, { servingInstance }));

  const postgres = { instance: { data: { socketDir: root } } } as unknown as LocalPostgres;
  const exportNoKeys = () => ({ revision: 0, count: 0, commands: [] });
  stack.use(new BackupService(ha, postgres, exportNoKeys));

  return {
    setArchiving(isOn): void {
      const progress: CommandProgress = { systemId: "7", timeline: 1, lsn: 0 };
      state = { ...NO_ARCHIVE, command: isOn ? progress : null };
      notifyChange();
    },
    async assertTimers(count): Promise<void> {
      await pollUntil(() => clock.timers() === count || null, { clock: systemClock(), everyMs: 1, timeoutMs: 10_000 });
      assertEquals(clock.timers(), count);
    },
  };
}
