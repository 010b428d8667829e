/**
 * The on-disk state of a major upgrade (R44 in docs/internals/rules.md).
 *
 * The new data directory is built in a staging directory next to the old one, and hard-links the old one's relation
 * files. So the old version can start until the new one has run, and never afterwards. Progress is recorded in marker
 * files, from which a restarted agent resumes or rolls back.
 *
 * ```text
 * after            data.path   newDir       formerDir   undone by
 * createStaging()  old         incomplete   -           discard()
 * markLinked()     old         complete     -           discard()
 * swap()           new         -            old         -
 * dropFormer()     new         -            -           -
 * ```
 *
 * A standby begins with `createForStandby()` instead of `createStaging()`.
 *
 * @module
 */
import { Buffer } from "node:buffer";
import { cp, readFile } from "node:fs/promises";
import { join } from "node:path";
import {
  destroy,
  destroyPath,
  type Expendable,
  invariant,
  listNames,
  pathExists,
  present,
  readTextFileIfExists,
  removeIfExists,
  sendSignal,
  syncPath,
} from "../../base/mod.ts";
import type { UpgradeRequest } from "../cluster/mod.ts";
import {
  CONTROL_FILE,
  createPrivateDir,
  type DataDir,
  dataMajor,
  formatSettings,
  holdsWithin,
  KILL_TIMEOUT_MS,
  killProcessesIn,
  postgresPidsIn,
  renameDurably,
  siblingsOf,
  tablespaceLocations,
  type Wal,
  writeDurably,
  writeStandbySignal,
} from "../instance/mod.ts";
import { syncFileSystems } from "./programs.ts";

/** Files that pgraft copies because pg_upgrade does not: configuration, certificates and the identity marker. */
export const CARRIED_OVER = /\.(conf|crt|crl|key|pem)$|^conf\.d$|^pgraft_copy$/;

/** Which of an upgrade's directories exist. */
export interface StagedFiles {
  /** Whether the staging directory exists. */
  readonly isStaged: boolean;
  /** The new directory's system identifier once that directory is complete and durable; otherwise null. */
  readonly linked: string | null;
  /** Whether the old version's directory is still retained after the swap. */
  readonly hasFormer: boolean;
}

/** Creates, swaps and removes an upgrade's directories. */
export class UpgradeDirectories {
  readonly staging: string;
  /** The new version's data directory, until the swap. */
  readonly newDir: string;
  /** The rehearsal's copy of the old catalogs. */
  readonly rehearsalDir: string;
  /** The old data directory, from the swap until the operator finishes the upgrade. */
  readonly formerDir: string;
  /** Contains the new system identifier. It is written when the new directory is complete and durable. */
  readonly #linkedMarker: string;
  /** Exists while pg_upgrade may be running a server in the old data directory. */
  readonly #runningMarker: string;
  /** A copy of a standby's old pg_control from the time that its files were linked. */
  readonly #savedControl: string;
  #state: StagedFiles = { isStaged: false, linked: null, hasFormer: false };

  constructor(private readonly data: DataDir, private readonly wal: Wal) {
    const siblings = siblingsOf(data.path);
    this.staging = siblings.upgradeStaging;
    this.newDir = siblings.newVersion;
    this.rehearsalDir = siblings.rehearsal;
    this.formerDir = siblings.formerVersion;
    this.#linkedMarker = join(this.staging, "linked");
    this.#runningMarker = join(this.staging, "running");
    this.#savedControl = join(this.staging, "proof");
  }

  /** The cached state. Each method that changes it rereads it from disk. */
  get state(): StagedFiles {
    return this.#state;
  }

  async #refresh(): Promise<void> {
    this.#state = {
      isStaged: await pathExists(this.staging),
      linked: await pathExists(this.newDir) ? await readTextFileIfExists(this.#linkedMarker) : null,
      hasFormer: await pathExists(this.formerDir),
    };
  }

  /** Loads the state at startup, after cleaning up any step that the previous agent did not finish. */
  async recover(): Promise<void> {
    if (await pathExists(this.staging)) await this.#restoreOldDirectory();
    await this.#refresh();
  }

  async createStaging(): Promise<void> {
    await createPrivateDir(this.staging);
    await this.#refresh();
  }

  /** Creates a standby's empty new directory, and saves the old pg_control for the check in `swap()`. */
  async createForStandby(): Promise<void> {
    await createPrivateDir(this.newDir);
    await this.#refresh();
    await cp(this.data.file(CONTROL_FILE), this.#savedControl);
    await this.data.walDisk.place(this.newDir);
  }

  /** Copies the configuration to the new directory, and prepends the request's settings to postgresql.auto.conf. */
  async copyConfiguration({ settings = {} }: UpgradeRequest): Promise<void> {
    const { path } = this.data;
    for (const name of await listNames(path)) {
      if (!CARRIED_OVER.test(name)) continue;
      await cp(join(path, name), join(this.newDir, name), { recursive: true, dereference: true });
    }

    const autoConf = join(this.newDir, "postgresql.auto.conf");
    const added = Buffer.from(formatSettings(new Map(Object.entries(settings))));
    await Deno.writeFile(autoConf, Buffer.concat([added, await readFile(autoConf)]));
  }

  /**
   * Lets `run` start the old directory as a primary, and restores standby.signal afterwards. pg_upgrade runs its
   * servers without a TCP port, so no client can reach them.
   */
  async withoutStandbySignal(run: () => Promise<unknown>): Promise<void> {
    const { path } = this.data;
    await writeDurably(this.#runningMarker, "");
    try {
      await removeIfExists(join(path, "standby.signal"));
      await run();
    } finally {
      await this.#restoreOldDirectory();
    }
  }

  /** Terminates the upgrade's programs, and makes the old directory startable as a standby again. */
  async #restoreOldDirectory(): Promise<void> {
    const { path } = this.data;
    for (const directory of [this.staging, this.newDir, this.rehearsalDir]) await killProcessesIn(directory);
    if (await pathExists(this.#runningMarker)) {
      await this.#stopOldServer();
      // That server has written WAL, so the cached search for the end of WAL is stale.
      this.wal.forgetSearch();
      await writeStandbySignal(path);
    }

    // pg_upgrade --link disables the old version by renaming its pg_control.
    const control = join(path, CONTROL_FILE);
    if (await pathExists(`${control}.old`) && !await pathExists(control)) {
      await renameDurably(`${control}.old`, control);
    }
    // The marker is removed last, so that a crash above makes the next agent repeat these steps.
    await removeIfExists(this.#runningMarker);
  }

  /** Stops pg_upgrade's old server. A clean shutdown is tried first, because a crash empties unlogged tables. */
  async #stopOldServer(): Promise<void> {
    const { path } = this.data;
    const pidFile = await readTextFileIfExists(join(path, "postmaster.pid"));
    if (pidFile !== null) {
      const pid = parseInt(pidFile, 10);
      // A stale file may name an unrelated process. SIGINT requests a fast shutdown.
      if (postgresPidsIn(path).includes(pid)) sendSignal(pid, "SIGINT");
    }
    if (!await holdsWithin(KILL_TIMEOUT_MS, () => postgresPidsIn(path).length === 0)) {
      await killProcessesIn(path, postgresPidsIn);
    }
  }

  /** Makes the new directory durable, and then records that it is complete. */
  async markLinked(): Promise<void> {
    await Deno.writeTextFile(join(this.newDir, "standby.signal"), "", { mode: 0o600 });
    await syncFileSystems(this.newDir);

    const { systemId } = present(await this.data.control(this.newDir), "the new pg_control");
    await writeDurably(this.#linkedMarker, systemId);
    await this.#refresh();
  }

  /** Replaces the data directory with the new one. After a crash, a second call skips the completed steps. */
  async swap(): Promise<void> {
    const { path } = this.data;
    this.data.requireStopped("upgrade");

    // Disable the old version first, because starting it later would corrupt the shared files.
    const control = join(path, CONTROL_FILE);
    if (await pathExists(control)) {
      await this.#requireUnchanged(control);
      await destroy(
        `Renaming pg_control in "${path}" so that the old version cannot start`,
        { kind: "upgraded" },
        () => renameDurably(control, `${control}.old`),
      );
    }

    if (await pathExists(path)) await renameDurably(path, this.formerDir);
    await renameDurably(this.newDir, path);
    this.wal.forgetSearch();
    await this.#refresh();
  }

  /**
   * Discards the new directory and throws if the old server has run since the files were linked, because it may have
   * modified them. A standby that is kept for a rollback can wait for days.
   */
  async #requireUnchanged(control: string): Promise<void> {
    // Only a standby saves its pg_control.
    if (!await pathExists(this.#savedControl)) return;
    const saved = await readFile(this.#savedControl);
    if (saved.equals(await readFile(control))) return;

    await this.discard();
    throw new Error(
      "The old PostgreSQL version was started after its files were hard-linked, so this node will be cloned again",
    );
  }

  /** Removes the staging directory. The relation files survive, because the old directory still links to them. */
  async discard(): Promise<void> {
    if (!await pathExists(this.staging)) return;
    await this.#restoreOldDirectory();

    // Remove the marker durably first, so that a partly deleted directory never counts as complete.
    await removeIfExists(this.#linkedMarker);
    await syncPath(this.staging);
    await this.#refresh();

    await this.removeStagedData();
    await destroyPath(this.staging, { kind: "scratch" });
    await this.#refresh();
  }

  /** Removes the two data directories within the staging directory. */
  async removeStagedData(): Promise<void> {
    await this.#removeVersion(this.newDir, { kind: "scratch" });
    await this.data.removeCopy(this.rehearsalDir, { kind: "scratch" });
  }

  /** Removes the old version's directory that `swap()` has retained, if there is one. */
  async dropFormer(): Promise<void> {
    await this.#removeVersion(this.formerDir, { kind: "upgraded" });
    await this.#refresh();
  }

  /** Removes a data directory. Both versions share the tablespace locations, so those are not removed whole. */
  async #removeVersion(directory: string, reason: Expendable): Promise<void> {
    const { data } = this;
    invariant(directory !== data.path, "an upgrade never removes the live data directory");

    const major = await dataMajor(directory);
    // Tablespace subdirectories are named by version. If the live directory has the same version, they are its data.
    const isLiveVersion = await dataMajor(data.path) === major;
    const inUse = isLiveVersion ? await tablespaceLocations(data.path) : [];
    for (const location of await tablespaceLocations(directory)) {
      if (inUse.includes(location)) continue;
      for (const name of await listNames(location)) {
        if (name.startsWith(`PG_${major}_`)) await destroyPath(join(location, name), reason);
      }
    }
    await data.walDisk.remove(directory, reason);
    await destroyPath(directory, reason);
  }
}
