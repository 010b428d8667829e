/**
 * The files that an adoption writes to a member's configuration directory: the node's configuration and secret, the
 * record of the attempt, and its decision. The last two let a later process resume the attempt or roll it back.
 *
 * @module
 */
import { join } from "node:path";
import * as v from "valibot";
import { nullIfMissing, pathExists, removeIfExists, syncPath, writePrivateFile } from "../../../base/mod.ts";
import { createInstance, findBinaries, type Instance } from "../../../pg/instance/mod.ts";
import { formatImported, type Imported } from "../../compat/import.ts";
import { withoutPendingAutoTls } from "../../members/credentials/auto_tls.ts";
import { INIT_FILES } from "../../members/local/init_settings.ts";
import { nodeAccount } from "../../members/local/privileges.ts";
import { loadConfigFile } from "../../members/local/require_config.ts";
import type { NodeConfig } from "../../platform/config/node_config.ts";
import { readConfigFileIfExists } from "../../platform/config/secret_file.ts";
import { createConfigDirectory, createConfigFiles, type NewConfigFile } from "../../platform/os/root_files.ts";
import { instanceOptions } from "../../postgres/options.ts";
import { ADOPTION_DECISION, ADOPTION_RECORD, type AdoptionRecord } from "../messages.ts";
import { continueAs, waitOnMember } from "./machine.ts";

const RECORD = "adoption.json";
const DECISION = "adoption_decision.json";
const NEXT_CONFIG = `${INIT_FILES.config}.new`;
/** All files, in the order of removal. The record is last, so that an interrupted rollback can be repeated. */
const FILES = [INIT_FILES.config, NEXT_CONFIG, INIT_FILES.secret, DECISION, RECORD];

/** The subdirectory of the work directory that holds the server's original configuration files. */
export const ORIGINALS_DIR = "originals";

/** To roll back, or to start pgraft from the source's shutdown checkpoint. */
type Decision = v.InferOutput<typeof ADOPTION_DECISION>;

/** The node being adopted, as a step sees it after switching to the node's user. */
export interface AdoptingNode {
  readonly config: NodeConfig;
  readonly instance: Instance;
  /** See {@linkcode workDirOf}. */
  readonly workDir: string;
}

/** Returns the attempt's work directory. Unlike the configuration directory, the node's user can write to it. */
export function workDirOf({ node }: NodeConfig): string {
  return join(node.dataDir, "adoption");
}

/** Returns the directory of the agent's durable state. */
export function agentDirOf({ node }: NodeConfig): string {
  return join(node.dataDir, "ha");
}

/** A member's configuration directory. Root owns it, so a step that runs as root can trust its contents. */
export class AdoptionFiles {
  readonly configFile: string;

  constructor(readonly directory: string) {
    this.configFile = this.path(INIT_FILES.config);
  }

  path(name: string): string {
    return join(this.directory, name);
  }

  async #read<S extends v.GenericSchema>(schema: S, name: string): Promise<v.InferOutput<S> | null> {
    const text = await readConfigFileIfExists(this.path(name));
    // An empty file, which an interrupted write can leave, counts as missing.
    return text ? v.parse(schema, JSON.parse(text)) : null;
  }

  /** Reads the record of the attempt on this machine, or null if there is none. */
  record(): Promise<AdoptionRecord | null> {
    return this.#read(ADOPTION_RECORD, RECORD);
  }

  /** Takes the lock that serializes steps. A step may still be running after its coordinator was killed. */
  async lock(): Promise<Disposable> {
    using resources = new DisposableStack();
    // The record doubles as the lock file. Without one there is no attempt to protect, and nothing is locked.
    const file = resources.use(await nullIfMissing(Deno.open(this.path(RECORD))));
    if (file) await waitOnMember("another pgraft adopt command to finish its current step", () => file.tryLock(true));
    return resources.move();
  }

  /** Throws if an attempt would replace a file. */
  async requireUnused(): Promise<void> {
    if (await pathExists(this.path(RECORD))) {
      throw new Error(
        "An adoption is in progress or has already run on this host. " +
          "If it was interrupted, run pgraft adopt --finish or --undo",
      );
    }
    for (const path of FILES.map((name) => this.path(name))) {
      if (await pathExists(path)) {
        throw new Error(`${path} already exists, and pgraft adopt does not overwrite files. Move it elsewhere`);
      }
    }
  }

  /** Writes the record and the node's files. Of two attempts, only one can create the record. */
  async create(record: AdoptionRecord, config: Imported, secret: string): Promise<void> {
    await this.requireUnused();
    await createConfigDirectory(this.directory);
    // Parameters and pg_hba rules may hold passwords.
    await this.#createPrivate(record.user, {
      [RECORD]: JSON.stringify(record),
      [INIT_FILES.secret]: `${secret}\n`,
      [NEXT_CONFIG]: formatImported(config),
    });
    // The configuration file appears last, so other steps can conclude from it that all files are complete.
    await this.#installConfig();
  }

  /** Replaces the node's configuration, discarding what an interrupted call has left. The caller holds the lock. */
  async replaceConfig(user: string, config: Imported): Promise<void> {
    await removeIfExists(this.path(NEXT_CONFIG));
    await this.#createPrivate(user, { [NEXT_CONFIG]: formatImported(config) });
    await this.#installConfig();
  }

  /** Atomically replaces the configuration file with the new one. */
  async #installConfig(): Promise<void> {
    await Deno.rename(this.path(NEXT_CONFIG), this.configFile);
    await syncPath(this.directory);
  }

  /** Creates files, given by name, that only root and `user` can read. */
  #createPrivate(user: string, texts: Readonly<Record<string, string>>): Promise<void> {
    const files = Object.entries(texts).map(([name, text]): NewConfigFile => ({ name, text, readers: "node" }));
    return createConfigFiles(this.directory, files, Deno.uid() === 0 ? nodeAccount(user) : null);
  }

  /** Removes all files of the attempt. Idempotent. */
  async remove(): Promise<void> {
    for (const name of FILES) await removeIfExists(this.path(name));
  }

  /** Reads this member's decision, or null if it has none yet. */
  decision(): Promise<Decision | null> {
    return this.#read(ADOPTION_DECISION, DECISION);
  }

  /** Records a decision unless there is one already, and returns the recorded one. The caller holds the lock. */
  async decide(proposed: Decision): Promise<Decision> {
    const recorded = await this.decision();
    if (recorded !== null) return recorded;
    await this.overwriteDecision(proposed);
    return proposed;
  }

  /** Records a decision in place of any earlier one. The caller holds the lock. */
  async overwriteDecision(decision: Decision): Promise<void> {
    await writePrivateFile(this.path(DECISION), JSON.stringify(decision));
  }

  /** Reads the configuration that the attempt has written. */
  async config(): Promise<NodeConfig> {
    return (await loadConfigFile(this.configFile)).config;
  }

  /** Switches to the node's user, and returns a handle on its data directory. Does not start PostgreSQL. */
  async enterNode(user: string): Promise<AdoptingNode> {
    continueAs(user);
    const config = await this.config();
    const binaries = await findBinaries(config.postgresql.binDir, config.postgresql.version);
    const options = instanceOptions(await withoutPendingAutoTls(config), { binaries, log: () => {} });
    return { config, instance: await createInstance(options), workDir: workDirOf(config) };
  }
}
