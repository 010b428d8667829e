import {
  hasNewRival,
  HEARTBEAT_INTERVAL_MS,
  newestHeartbeats,
  QUIET_PERIOD_MS,
  readActivity,
  writeHeartbeat,
} from "./branches.ts";
import { heartbeatKey, listHeartbeats } from "./keys.ts";
import { type ArchiveCommand, headOfHistory, type Heartbeat, type ObjectStore, type WalArchive } from "./types.ts";

/** A primary changes the archive only for so long after it has looked for other writers. */
const LEASE_MS = 2 * HEARTBEAT_INTERVAL_MS;
/** A reader that has just listed the newest can still read it after the next. */
const KEPT_HEARTBEATS = 2;
const MAX_REMOVALS = 4;

export const WAITING_TEXT: string = "This cluster is a new branch. " +
  `It keeps its WAL, and archives it once no other has written to the archive for ${QUIET_PERIOD_MS / 1000} s`;

/** What {@linkcode Heartbeats} needs of its member. */
export interface HeartbeatPorts {
  /** Monotonic. */
  nowMs(): number;
  wallMs(): number;
  /** Eight random hexadecimal digits. */
  randomId(): string;
  archive(): WalArchive | null;
  /** Resolves once the command is applied here. */
  propose(command: ArchiveCommand): Promise<void>;
  /** Runs a function with the archive's store, and throws unless the target is still there afterwards. */
  withStore<T>(archive: WalArchive, run: (store: ObjectStore) => Promise<T>): Promise<T>;
}

function claimOf({ id, epoch }: WalArchive): string {
  return `${id} ${epoch}`;
}

/** A primary's part in keeping its archive to one writer (R50): it looks for other branches, and shows its own. */
export class Heartbeats {
  readonly #ports: HeartbeatPorts;
  /** When a look began of which the committed state knows all. */
  #looked = { claim: "", atMs: 0 };
  /** When the last heartbeat was written. */
  #written = { claim: "", atMs: 0 };
  /** The claim for which a heartbeat is committed, and has to be written. */
  #unwritten = "";
  /** Since when all looks have worked, and found this. */
  #quiet: { readonly activity: string; readonly sinceMs: number } | null = null;
  #running: Promise<void> | null = null;

  constructor(ports: HeartbeatPorts) {
    this.#ports = ports;
  }

  async beatIfDue(archive: WalArchive): Promise<void> {
    const { claim, atMs } = this.#written;
    const isFresh = claim === claimOf(archive) && this.#ports.nowMs() - atMs < HEARTBEAT_INTERVAL_MS;
    if (!isFresh || archive.branch.isChosen) await this.beat(archive);
  }

  beat(archive: WalArchive): Promise<void> {
    return this.#running ??= this.#beat(archive).finally(() => this.#running = null);
  }

  /** Whether WAL and backups may go into the archive now. */
  mayWrite(archive: WalArchive): boolean {
    return this.hasLooked(archive) && this.#written.claim === claimOf(archive) && archive.branch.waiting === null;
  }

  /** Returns the archive's newest state once {@linkcode mayWrite} holds, or throws why it does not. */
  async requireWriter(archive: WalArchive): Promise<WalArchive> {
    if (!this.hasLooked(archive) || this.#written.claim !== claimOf(archive)) await this.beat(archive);
    const now = this.#current(archive);
    if (this.mayWrite(now)) return now;
    throw new Error(now.branch.waiting ? WAITING_TEXT : "The backup target answers too slowly");
  }

  /** Returns the newest state, which knows of all rivals. It needs no room in the target, so that removals can make some. */
  async requireLook(archive: WalArchive): Promise<WalArchive> {
    if (!this.hasLooked(archive)) {
      await this.beat(archive).catch((error) => this.hasLooked(archive) || Promise.reject(error));
    }
    const now = this.#current(archive);
    if (this.hasLooked(now)) return now;
    throw new Error("The backup target answers too slowly");
  }

  /** Whether the state knows of all rivals that were there a moment ago. */
  hasLooked(archive: WalArchive): boolean {
    return this.#looked.claim === claimOf(archive) && this.#ports.nowMs() - this.#looked.atMs < LEASE_MS;
  }

  #current(archive: WalArchive): WalArchive {
    const now = this.#ports.archive();
    if (now && claimOf(now) === claimOf(archive)) return now;
    throw new Error(`Epoch ${archive.epoch} has ended`);
  }

  /**
   * Looks, commits the next heartbeat with what was found, and writes it. A first heartbeat counts only after a second
   * look, so that of two copies which start at the same moment at least one sees the other before it uploads. A slow target
   * is looked at again too, or the lease would be over when the heartbeat is written.
   */
  async #beat(archive: WalArchive): Promise<void> {
    const ports = this.#ports;
    const { id, epoch } = archive;
    const claim = claimOf(archive);
    const atMs = ports.nowMs();
    const { all, activity, isQuiet } = await this.#look(archive);
    const found = newestHeartbeats(all);
    const { branch: former } = this.#current(archive);
    const isNews = hasNewRival(former, found);
    if (isNews) this.#looked = this.#written = { claim: "", atMs: 0 };
    // Without a majority nothing commits, and the WAL is still worth archiving.
    else if (this.#looked.claim === claim && former.rivals.length === 0) this.#looked = { claim, atMs };
    if (isNews || this.#unwritten !== claim || former.isChosen || isQuiet) {
      const nonce = ports.randomId();
      await ports.propose({
        type: "heartbeat",
        epoch,
        archive: id,
        nonce,
        atMs: ports.wallMs(),
        found,
        activity,
        isQuiet,
      });
    }
    this.#unwritten = claim;
    this.#looked = { claim, atMs };
    const { branch, history } = this.#current(archive);
    const { heartbeat } = branch;
    const old = all.filter((one) => one.branch === branch.id && one.number <= heartbeat.number - KEPT_HEARTBEATS);
    const again = await ports.withStore(archive, async (store) => {
      await writeHeartbeat(store, branch, headOfHistory(history).timeline);
      // Old heartbeats do no harm, so a refused removal must not stop the archive.
      // deno-lint-ignore house/owned-work -- A target may refuse every removal, in words of its own.
      await Promise.allSettled(old.slice(0, MAX_REMOVALS).map((one) => store.remove(heartbeatKey(one))));
      const nowMs = ports.nowMs();
      const isNeeded = this.#written.claim !== claim || nowMs - atMs > HEARTBEAT_INTERVAL_MS / 2;
      return isNeeded ? { all: await listHeartbeats(store), atMs: nowMs } : { all: [], atMs };
    });
    this.#unwritten = "";
    if (!hasNewRival(branch, again.all)) return void (this.#looked = this.#written = { claim, atMs: again.atMs });
    this.#looked = { claim: "", atMs: 0 };
    throw new Error("Another cluster has just begun to use the archive");
  }

  /** A target that can't be read never counts as quiet. */
  async #look(archive: WalArchive): Promise<{ all: Heartbeat[]; activity: string | null; isQuiet: boolean }> {
    const ports = this.#ports;
    const [quiet, beganMs] = [this.#quiet, ports.nowMs()];
    this.#quiet = null;
    const { all, activity } = await ports.withStore(archive, async (store) => {
      const all = await listHeartbeats(store);
      const { id, waiting } = archive.branch;
      const others = newestHeartbeats(all).filter(({ branch }) => branch !== id);
      return { all, activity: waiting ? await readActivity(store, others) : null };
    });
    if (activity === null) return { all, activity, isQuiet: false };
    this.#quiet = quiet?.activity === activity ? quiet : { activity, sinceMs: ports.nowMs() };
    return { all, activity, isQuiet: beganMs - this.#quiet.sinceMs >= QUIET_PERIOD_MS };
  }
}
