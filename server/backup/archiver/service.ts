import { delayToNextTick, messageOf, Scope, Waker, withTimeout } from "../../../base/mod.ts";
import type { AgentPorts } from "../../../pg/agent/mod.ts";
import type { ArchiveState } from "../../../pg/backup/archive/mod.ts";
import type { Ha } from "../../ha/ha.ts";
import type { LocalPostgres } from "../../ha/postgres/local_postgres.ts";
import { openEpochOf } from "../../ha/state.ts";
import { logger } from "../../platform/observe/logger.ts";
import { ArchiveCommand } from "./archive_command.ts";
import type { Archiving } from "./archiving.ts";
import { WalBacklog } from "./backlog.ts";
import { BackupMember, type Step } from "../member.ts";
import type { KeySnapshot } from "../repository/saved_keys.ts";
import { BACKUP_SETUP } from "../setup_state.ts";

const INTERVAL_MS = 1000;
/** A step fails a few times in each failover. */
const WARN_AFTER_FAILURES = 30;
/** A step may wait for a checkpoint, which must not delay the node's stop. */
const STOP_WAIT_MS = 5000;
/** How long a stop or a major upgrade waits for the last WAL to be archived. */
const FLUSH_WAIT_MS = 5000;
const LOG = logger("backup");
/** A job goes from one member to the next, and has its last WAL archived, without waiting for the ticks of these. */
const JOB_STEPS = ["tend", "schedule", "job", "upload"];

/**
 * Archiving and backups on a data member, until its node stops. Each step has its own loop, and no failover waits for
 * any of them. While backups are off, the steps have no timer. They then run once in each epoch and after each change
 * of the archive's state, to notice an `archive_command` and to remove what was kept.
 */
export class BackupService {
  readonly #member: BackupMember;
  readonly #backlog: WalBacklog;
  readonly #exportKeys: () => KeySnapshot;
  readonly #wakers = new Map<string, Waker>();
  readonly #scope: Scope;
  #archiving: Promise<Archiving> | null = null;

  constructor(ha: Ha, local: LocalPostgres, exportKeys: () => KeySnapshot) {
    const member = this.#member = new BackupMember(ha, local);
    const backlog = this.#backlog = new WalBacklog(member);
    const archiveCommand = new ArchiveCommand(member, backlog);
    this.#exportKeys = exportKeys;
    const scope = this.#scope = new Scope(ha.node.signal);
    ha.node.peers.downloads.push(async (name) => {
      const segment = await backlog.serve(name);
      return segment && ReadableStream.from([segment]);
    });
    this.#start({
      backlog: member.step("any", (copy) => backlog.keep(copy)),
      archive_command: member.step("primary", (copy) => archiveCommand.run(copy)),
      load: async () => {
        if (this.#hasHadRepository()) await this.#load();
      },
    });
    // This runs alongside the switchover of a stopping primary, and does not delay it.
    scope.onAbort(() => this.#flush());
    scope.onAbort(this.#wakeOnChange());
  }

  /** What the agent takes from the archive. */
  readonly ports: Pick<AgentPorts, "readArchivedWal" | "saveUnarchivedWal" | "archiveFinalWal"> = {
    archiveFinalWal: () => this.#flush(),
    readArchivedWal: async (...args) => this.#hasHadRepository() ? (await this.#load()).readArchivedWal(...args) : [],
    saveUnarchivedWal: () =>
      this.#backlog.saveBeforeClone().catch((error) =>
        LOG.warning("Unarchived WAL could not be saved before the clone", { why: messageOf(error) })
      ),
  };

  async [Symbol.asyncDispose](): Promise<void> {
    // The agent has stopped, so a primary that was shut down has written its last WAL.
    await this.#flush();
    (await this.#archiving)?.close();
    await withTimeout(this.#scope.close(), { clock: this.#member.node.clock, timeoutMs: STOP_WAIT_MS });
  }

  async #flush(): Promise<void> {
    const archiving = await this.#archiving;
    if (!archiving) return;
    const flushed = archiving.archiver.flush().then(() => null, messageOf);
    const result = await withTimeout(flushed, { clock: this.#member.node.clock, timeoutMs: FLUSH_WAIT_MS });
    const why = result ? result.value : "the repository did not respond in time";
    if (why !== null) LOG.warning("The last WAL was not archived", { why });
  }

  #hasHadRepository(): boolean {
    const { node, settings } = this.#member;
    const { keys, targets } = this.#member.state();
    return settings.target !== null || keys.length > 0 || node.id in targets;
  }

  #load(): Promise<Archiving> {
    return this.#archiving ??= import("./archiving.ts").then(({ Archiving }) => {
      const archiving = new Archiving(this.#member, this.#backlog, this.#exportKeys);
      this.#start(archiving.steps);
      return archiving;
    });
  }

  #start(steps: Readonly<Record<string, Step>>): void {
    for (const [task, step] of Object.entries(steps)) this.#scope.spawn((signal) => this.#repeat(task, step, signal));
  }

  #isOn({ archive, command }: ArchiveState): boolean {
    return this.#member.settings.target !== null || archive !== null || command !== null;
  }

  async #repeat(task: string, step: Step, signal: AbortSignal): Promise<void> {
    const { node } = this.#member;
    const { clock } = node;
    const waker = new Waker(clock);
    this.#wakers.set(task, waker);
    signal.addEventListener("abort", waker.wake);
    for (let failures = 0; !signal.aborted;) {
      let isDone = false;
      try {
        isDone = node.stage !== "running" || await step() !== false;
        failures = 0;
      } catch (error) {
        const fields = { task, why: messageOf(error) };
        if (++failures === WARN_AFTER_FAILURES) LOG.warning("A task of the backup service keeps failing", fields);
        else LOG.debug("A task of the backup service is tried again", fields);
      }
      if (isDone && !this.#isOn(this.#member.state())) await waker.sleep();
      else await waker.sleep(delayToNextTick(clock.nowMs(), INTERVAL_MS));
    }
  }

  /** Returns a function that unsubscribes. */
  #wakeOnChange(): () => void {
    const { node } = this.#member;
    const { raft, machine } = node;
    let state = this.#member.state();
    let epoch = openEpochOf(machine);
    let [config, setup] = [node.config, machine.get(BACKUP_SETUP)];
    return raft.onChange(() => {
      const [former, formerEpoch] = [state, epoch];
      const hasNewSettings = config !== node.config || setup !== machine.get(BACKUP_SETUP);
      [config, setup] = [node.config, machine.get(BACKUP_SETUP)];
      state = this.#member.state();
      epoch = openEpochOf(machine);
      if (state === former && epoch === formerEpoch && !hasNewSettings) return;
      const wakesAll = hasNewSettings || !this.#isOn(former) || !this.#isOn(state);
      const hasNewJobs = state.archive?.jobs !== former.archive?.jobs ||
        state.archive?.missing !== former.archive?.missing || state.archive?.epoch !== former.archive?.epoch;
      for (const [task, waker] of this.#wakers) {
        if (wakesAll || hasNewJobs && JOB_STEPS.includes(task)) waker.wake();
      }
    });
  }
}
