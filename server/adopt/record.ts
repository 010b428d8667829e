/** The files that an attempt writes into a member's configuration directory. */
import { join } from "node:path";
import * as v from "valibot";
import { nullIfMissing, pathExists, removeIfThere, syncPath, writePrivateFile } from "../../base/mod.ts";
import { createInstance, findBinaries, type Instance } from "../../pg/instance/mod.ts";
import { formatImported, type Imported } from "../compat/import.ts";
import { instanceOptions } from "../ha/postgres/local_postgres.ts";
import { nodeAccount } from "../members/local/privileges.ts";
import { INIT_FILES } from "../members/local/init_settings.ts";
import { loadConfigFile } from "../members/init.ts";
import { withoutUnmadeTls } from "../members/credentials/node_certificate.ts";
import type { NodeConfig } from "../platform/config/node_config.ts";
import { readFileIfThere } from "../platform/config/secret_file.ts";
import { createConfigFiles, makeConfigDirectory, type NewConfigFile } from "../platform/os/root_files.ts";
import { continueAs, waitOnMember } from "./machine.ts";
import { ADOPTION_DECISION, ADOPTION_RECORD, type AdoptionRecord, type StepOutput } from "./messages.ts";

const RECORD = "adoption.json";
const DECISION = "adoption_decision.json";
const NEXT_CONFIG = `${INIT_FILES.config}.new`;
/** In the order of their removal. */
const FILES = [INIT_FILES.config, NEXT_CONFIG, INIT_FILES.secret, DECISION, RECORD];

/** The node of a step that has become its user. */
export interface AdoptingNode {
  readonly config: NodeConfig;
  readonly instance: Instance;
  /** The attempt's own directory, in the node's. */
  readonly workDir: string;
}

/** Where an attempt keeps what belongs to the node's user. */
export function workDirOf({ node }: NodeConfig): string {
  return join(node.dataDir, "adoption");
}

/** A member's configuration directory. Root owns it, so what it says can be trusted. */
export class AdoptionFiles {
  readonly configFile: string;

  constructor(readonly directory: string) {
    this.configFile = this.path(INIT_FILES.config);
  }

  path(name: string): string {
    return join(this.directory, name);
  }

  async #read<S extends v.GenericSchema>(schema: S, name: string): Promise<v.InferOutput<S> | null> {
    const text = await readFileIfThere(this.path(name));
    return text ? v.parse(schema, JSON.parse(text)) : null;
  }

  /** Null if no attempt has left one. */
  record(): Promise<AdoptionRecord | null> {
    return this.#read(ADOPTION_RECORD, RECORD);
  }

  /** Locks out other steps. One whose command was killed may still run. */
  async lock(): Promise<Disposable> {
    using held = new DisposableStack();
    const file = held.use(await nullIfMissing(Deno.open(this.path(RECORD))));
    if (file) await waitOnMember("another pgraft adopt to end its step", () => file.tryLock(true));
    return held.move();
  }

  /** Throws if an attempt would replace a file. */
  async refuseEarlier(): Promise<void> {
    if (await pathExists(this.path(RECORD))) {
      throw new Error(
        "Another pgraft adopt runs or has run here: if it was cut off, run pgraft adopt --finish or --undo",
      );
    }
    for (const path of FILES.map((name) => this.path(name))) {
      if (await pathExists(path)) throw new Error(`${path} exists, and pgraft adopt overwrites nothing: move it away`);
    }
  }

  /** Writes the record and the node's files. Of two attempts, only one can create the record. */
  async create(record: AdoptionRecord, config: Imported, secret: string): Promise<void> {
    await this.refuseEarlier();
    await makeConfigDirectory(this.directory);
    // Parameters and pg_hba rules may hold passwords.
    await this.#createPrivate(record.user, {
      [RECORD]: JSON.stringify(record),
      [INIT_FILES.secret]: `${secret}\n`,
      [NEXT_CONFIG]: formatImported(config),
    });
    await this.#installConfig();
  }

  async replaceConfig(user: string, config: Imported): Promise<void> {
    await removeIfThere(this.path(NEXT_CONFIG));
    await this.#createPrivate(user, { [NEXT_CONFIG]: formatImported(config) });
    await this.#installConfig();
  }

  /** The file is there whole or not at all. */
  async #installConfig(): Promise<void> {
    await Deno.rename(this.path(NEXT_CONFIG), this.configFile);
    await syncPath(this.directory);
  }

  #createPrivate(user: string, texts: Readonly<Record<string, string>>): Promise<void> {
    const files = Object.entries(texts).map(([name, text]): NewConfigFile => ({ name, text, readers: "node" }));
    return createConfigFiles(this.directory, files, Deno.uid() === 0 ? nodeAccount(user) : null);
  }

  async remove(): Promise<void> {
    for (const name of FILES) await removeIfThere(this.path(name));
  }

  decision(): Promise<StepOutput<"decide">> {
    return this.#read(ADOPTION_DECISION, DECISION);
  }

  /** Keeps the first decision, unless `overrules`, and returns the one in force. The caller holds the lock. */
  async decide(wanted: StepOutput<"decide">, overrules = false): Promise<StepOutput<"decide">> {
    const decided = await this.decision();
    if (wanted === null || decided !== null && !overrules) return decided;
    await writePrivateFile(this.path(DECISION), JSON.stringify(wanted));
    return wanted;
  }

  /** Reads the configuration that the attempt has written. */
  async config(): Promise<NodeConfig> {
    return (await loadConfigFile(this.configFile)).config;
  }

  /** Becomes the node's user, and opens its PostgreSQL. */
  async enterNode(user: string): Promise<AdoptingNode> {
    continueAs(user);
    const config = await this.config();
    const binaries = await findBinaries(config.postgresql.binDir, config.postgresql.version);
    const options = instanceOptions(await withoutUnmadeTls(config), { binaries, log: () => {} });
    return { config, instance: await createInstance(options), workDir: workDirOf(config) };
  }
}
