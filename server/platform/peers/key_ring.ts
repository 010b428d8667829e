/**
 * Stores the key pairs with which a node authenticates as a member. The public key is part of the Raft configuration,
 * so removing a member also revokes its key.
 *
 * @module
 */
import { join } from "node:path";
import { readTextFileIfExists, writePrivateFile } from "../../../base/mod.ts";
import { createKeyPair, type KeyPair, MAX_KEY_PAIRS } from "../../../raft/transport/mod.ts";

/** The file in the node's directory with the key pairs that authenticate it as a member. */
export const MEMBER_KEYS_FILE = "member_keys.json";

/** A node's key pairs. There is always at least one. */
export interface KeyRing {
  /** Newest first. Older pairs serve members that were down when `pgraft recover` replaced the key. */
  pairs(): readonly KeyPair[];
  /**
   * Returns the public key to register next: the newest if it is not registered yet, else a new one. Calls must not
   * overlap, because each may rewrite the file.
   */
  next(registeredKey: string | undefined): Promise<string>;
}

interface KeyFile {
  readonly pairs: readonly KeyPair[];
}

/** Loads a node's key pairs. Generates one if there is none. */
export async function openKeyRing(directory: string): Promise<KeyRing> {
  const path = join(directory, MEMBER_KEYS_FILE);
  let pairs = await readPairs(path);

  // A key is written to disk before it is used, so that the node cannot lose one that the cluster has registered.
  const generatePair = async (): Promise<string> => {
    const pair = createKeyPair();
    const file: KeyFile = { pairs: [pair, ...pairs].slice(0, MAX_KEY_PAIRS) };
    await writePrivateFile(path, `${JSON.stringify(file)}\n`);
    pairs = file.pairs;
    return pair.publicKey;
  };

  if (pairs.length === 0) await generatePair();
  return {
    pairs: () => pairs,
    next: async (registeredKey) => {
      const [newest] = pairs;
      if (newest !== undefined && newest.publicKey !== registeredKey) return newest.publicKey;
      return await generatePair();
    },
  };
}

/** A missing file has no pairs. Malformed JSON throws, so that a registered key is not silently replaced. */
async function readPairs(path: string): Promise<readonly KeyPair[]> {
  const text = await readTextFileIfExists(path);
  if (text === null) return [];
  const { pairs }: KeyFile = JSON.parse(text);
  return pairs;
}
