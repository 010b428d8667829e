import { join } from "node:path";
import { readTextFileIfExists, writePrivateFile } from "../../../base/mod.ts";
import type { ConfigurationAt, Index, NodeId } from "../../../raft/mod.ts";
import {
  createKeyPair,
  type KeyPair,
  type ListedMember,
  MAX_KEY_PAIRS,
  type MemberKeys,
  signWith,
} from "../../../raft/transport/mod.ts";

/** The file in the node's directory with the key pairs that authenticate it as a member. */
const FILE = "member_keys.json";
const NO_MEMBERS: MemberList = { index: 0, members: [] };

export interface KeyRing {
  /** Newest first. Older pairs serve members that were down when `pgraft recover` replaced the key. */
  pairs(): readonly KeyPair[];
  /** Returns the public key to register next: the newest if it is not registered yet, else a new one. */
  next(listed: string | undefined): Promise<string>;
}

interface KeyFile {
  readonly pairs: readonly KeyPair[];
}

/** Loads a node's key pairs. Generates one if there is none. */
export async function openKeyRing(directory: string): Promise<KeyRing> {
  const path = join(directory, FILE);
  let pairs = await readPairs(path);
  const add = async (): Promise<string> => {
    const pair = createKeyPair();
    const file: KeyFile = { pairs: [pair, ...pairs].slice(0, MAX_KEY_PAIRS) };
    await writePrivateFile(path, `${JSON.stringify(file)}\n`);
    pairs = file.pairs;
    return pair.publicKey;
  };
  if (pairs.length === 0) await add();
  return {
    pairs: () => pairs,
    next: async (listed) => {
      const [newest] = pairs;
      if (newest !== undefined && newest.publicKey !== listed) return newest.publicKey;
      return await add();
    },
  };
}

async function readPairs(path: string): Promise<readonly KeyPair[]> {
  const text = await readTextFileIfExists(path);
  if (text === null) return [];
  const { pairs }: KeyFile = JSON.parse(text);
  return pairs;
}

/** A member as its peers know it. */
export interface KnownMember extends ListedMember {
  readonly id: NodeId;
  readonly address: string;
}

/** The members as of one configuration. */
export interface MemberList {
  /** The configuration's log index. */
  readonly index: Index;
  readonly members: readonly KnownMember[];
}

interface KnownMembersOptions {
  readonly id: NodeId;
  /** The key pairs of this node. */
  readonly pairs: () => readonly KeyPair[];
  /** This node's commit index. */
  readonly commitIndex: () => Index;
  /** Called when a node connects that is not a known member. */
  readonly onUnknownPeer: () => void;
}

/** The cluster's members as this node knows them: from its own log, or from a peer whose list is newer. */
export class KnownMembers implements MemberKeys {
  readonly #options: KnownMembersOptions;
  #own = NO_MEMBERS;
  #heard = NO_MEMBERS;

  constructor(options: KnownMembersOptions) {
    this.#options = options;
  }

  /** Records this node's current Raft configuration. */
  follow({ index, configuration: { members } }: ConfigurationAt): void {
    // Raft does not require keys. An empty key matches no signature.
    const known = members.map(({ id, incarnation, address, key = "" }) => ({ id, incarnation, address, key }));
    this.#own = { index, members: known };
  }

  /**
   * Records a peer's member list, which is used until the local log catches up. A joining node knows no members yet,
   * and a node that was down may not know the current leader.
   */
  learn(list: MemberList): void {
    if (list.index >= this.#heard.index) this.#heard = list;
  }

  roster(): MemberList {
    return this.#isOwn() ? this.#own : this.#heard;
  }

  memberOf(id: NodeId): KnownMember | null {
    return this.roster().members.find((member) => member.id === id) ?? null;
  }

  index(): Index {
    return this.roster().index;
  }

  ownIndex(): Index {
    return this.memberOf(this.#options.id) === null ? 0 : this.index();
  }

  /** Peers send only committed configurations. */
  isCommitted(): boolean {
    return !this.#isOwn() || this.#own.index <= this.#options.commitIndex();
  }

  sign(data: Uint8Array): string {
    return signWith(this.#options.pairs(), data);
  }

  onUnknownPeer(): void {
    this.#options.onUnknownPeer();
  }

  #isOwn(): boolean {
    return this.#own.members.length > 0 && this.#own.index >= this.#heard.index;
  }
}
