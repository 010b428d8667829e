import { dirname, join } from "node:path";
import * as v from "valibot";
import {
  nullIfMissing,
  pathExists,
  removeIfThere,
  writePrivateFile,
} from "../../base/mod.ts";
import {
  DEFAULT_CONFIG_FILE,
  loadConfiguration,
  type NodeConfig,
  readFileIfThere,
} from "../config/mod.ts";
import { formatImported } from "../import/mod.ts";
import { INIT_FILES, prepareDataDirectory } from "../init/mod.ts";
import { nodeAccount } from "../node/mod.ts";
import { createConfigFiles, makeConfigDirectory } from "../os_user/mod.ts";
import { requireValidConfig, waitOnMember } from "./machine.ts";
import {
  type StepInput,
  type StepOutput,
  TAKEOVER_DECISION,
  TAKEOVER_RECORD,
  type TakeoverRecord,
} from "./messages.ts";

const DIRECTORY = dirname(DEFAULT_CONFIG_FILE);
const RECORD = "adoption.json";
const DECISION = "adoption_decision.json";
/** In the order of their removal. */
const FILES = [
  INIT_FILES.config,
  INIT_FILES.secret,
  DECISION,
  RECORD,
];

/** The path of a file beside the service's configuration. */
export function besideConfig(name: string): string {
  return join(DIRECTORY, name);
}

async function readJson<S extends v.GenericSchema>(
  schema: S,
  name: string,
): Promise<v.InferOutput<S> | null> {
  const text = await readFileIfThere(besideConfig(name));
  return text === null ? null : v.parse(schema, JSON.parse(text));
}

/** Reads this machine's record; null if no attempt has left one. */
export function readTakeoverRecord(): Promise<TakeoverRecord | null> {
  return readJson(TAKEOVER_RECORD, RECORD);
}

/** Keeps other steps out. One whose SSH session was lost may still run. */
export async function lockTakeoverRecord(): Promise<Disposable> {
  using held = new DisposableStack();
  const file = held.use(await nullIfMissing(Deno.open(besideConfig(RECORD))));
  if (file) {
    await waitOnMember(
      "another pgraft adopt to end its step",
      () => file.tryLock(true),
    );
  }
  return held.move();
}

/** Throws if an attempt would replace a file. */
export async function refuseEarlierFiles(): Promise<void> {
  if (await pathExists(besideConfig(RECORD))) {
    throw new Error(
      "Another pgraft adopt runs or has run: if it was cut off, run pgraft adopt --undo there",
    );
  }
  for (const path of FILES.map(besideConfig)) {
    if (await pathExists(path)) {
      throw new Error(
        `${path} exists, and pgraft adopt overwrites nothing: move it away`,
      );
    }
  }
}

/** Writes the record and the node's files. Of two attempts, only one can create the record. */
export async function writeTakeoverFiles(
  input: StepInput<"prepare">,
): Promise<void> {
  await refuseEarlierFiles();
  await makeConfigDirectory(DIRECTORY);
  await createConfigFiles(DIRECTORY, [
    { name: RECORD, text: JSON.stringify(input.record), readers: "node" },
    { name: INIT_FILES.secret, text: `${input.secret}\n`, readers: "node" },
    // Parameters and pg_hba rules may hold passwords.
    {
      name: INIT_FILES.config,
      text: formatImported(input.config),
      readers: "node",
    },
  ], nodeAccount(input.record.patroni.user));
  await prepareDataDirectory(DEFAULT_CONFIG_FILE);
}

/** Removes what {@linkcode writeTakeoverFiles} wrote into the configuration directory. */
export async function removeTakeoverFiles(): Promise<void> {
  for (const name of FILES) await removeIfThere(besideConfig(name));
}

/** Keeps the first decision, and returns it. The caller holds the lock. */
export async function decideOnce(
  wanted: StepOutput<"decide">,
): Promise<StepOutput<"decide">> {
  const decided = await readJson(TAKEOVER_DECISION, DECISION);
  if (decided !== null || wanted === null) return decided;
  await writePrivateFile(besideConfig(DECISION), JSON.stringify(wanted));
  return wanted;
}

/** Reads the configuration that the attempt has written. */
export async function loadWrittenConfig(): Promise<NodeConfig> {
  const args = ["--config", DEFAULT_CONFIG_FILE];
  return requireValidConfig(
    await loadConfiguration({ args, env: {}, readFile: readFileIfThere }),
  ).config;
}
