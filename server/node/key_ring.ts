import { join } from "node:path";
import { readTextFileIfExists, writePrivateFile } from "../../base/mod.ts";
import {
  createKeyPair,
  type KeyPair,
  MAX_KEY_PAIRS,
} from "../../raft/http/mod.ts";

/** The file in the node's directory with the key pairs that authenticate it as a member. */
const FILE = "member_keys.json";

/** The key pairs of a node. */
export interface KeyRing {
  /** Newest first. Older pairs serve members that were down during a key rotation. */
  pairs(): readonly KeyPair[];
  /**
   * Returns the public key to register next: the newest if it is not registered yet, else a new one.
   *
   * @param listed The key that is registered now.
   */
  next(listed: string | undefined): Promise<string>;
}

interface KeyFile {
  readonly pairs: readonly KeyPair[];
}

/**
 * Loads a node's key pairs. Generates one if there is none.
 *
 * @param directory The node's directory.
 */
export async function openKeyRing(directory: string): Promise<KeyRing> {
  const path = join(directory, FILE);
  const keep = async (pairs: readonly KeyPair[]): Promise<void> => {
    const file: KeyFile = { pairs };
    await writePrivateFile(path, `${JSON.stringify(file)}\n`);
  };
  let pairs = await readPairs(path);
  if (pairs.length === 0) {
    pairs = [createKeyPair()];
    await keep(pairs);
  }
  return {
    pairs: () => pairs,
    next: async (listed) => {
      const [newest] = pairs;
      if (newest !== undefined && newest.publicKey !== listed) {
        return newest.publicKey;
      }
      const pair = createKeyPair();
      const all = [pair, ...pairs].slice(0, MAX_KEY_PAIRS);
      await keep(all);
      pairs = all;
      return pair.publicKey;
    },
  };
}

async function readPairs(path: string): Promise<readonly KeyPair[]> {
  const text = await readTextFileIfExists(path);
  if (text === null) return [];
  const { pairs }: KeyFile = JSON.parse(text);
  return pairs;
}
