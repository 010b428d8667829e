import { join } from "node:path";
import { readTextFileIfExists, writePrivateFile } from "../../base/mod.ts";
import { type DurableState, EMPTY_DURABLE_STATE } from "../policy/mod.ts";

const FILE = "agent.json";
/** The version of that file; 0.1.0 did not write one. */
const FILE_VERSION = 1;

interface SavedFile extends DurableState {
  readonly version: number;
}

/**
 * Reads the agent's durable state.
 *
 * @throws {Error} When a newer version has written it.
 */
export async function loadDurableState(
  directory: string,
): Promise<DurableState> {
  const path = join(directory, FILE);
  const text = await readTextFileIfExists(path);
  if (text === null) return EMPTY_DURABLE_STATE;
  const { version = FILE_VERSION, ...saved }: Partial<SavedFile> = JSON.parse(
    text,
  );
  if (version > FILE_VERSION) {
    throw new Error(
      `${path} has version ${version}, this program knows up to ${FILE_VERSION}: run the version that wrote it`,
    );
  }
  // Earlier versions did not tell the two apart.
  const { epoch = 0, followed = epoch } = saved;
  return { ...EMPTY_DURABLE_STATE, ...saved, followed };
}

/**
 * Whether an agent has managed the data directory before, so that its content is pgraft's.
 *
 * @param directory The directory of the agent's durable state.
 */
export async function isManaged(directory: string): Promise<boolean> {
  const { incarnation, founding, pledge, adopted } = await loadDurableState(
    directory,
  );
  return incarnation !== null || founding > 0 || pledge > 0 || adopted !== "";
}

/** Writes the durable state with fsync, because the next action depends on it (R12, R15). */
export async function saveDurableState(
  directory: string,
  saved: DurableState,
): Promise<void> {
  const file: SavedFile = { version: FILE_VERSION, ...saved };
  await writePrivateFile(join(directory, FILE), `${JSON.stringify(file)}\n`);
}
