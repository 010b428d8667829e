import { Buffer } from "node:buffer";
import { createCipheriv, createDecipheriv, createHash, createHmac, randomBytes, X509Certificate } from "node:crypto";
import * as v from "valibot";
import { formatDuration, formatHostPort, type HostPort, isBlockedPort, parseHostPort } from "../../base/mod.ts";
import type { Place } from "../../pg/cluster/mod.ts";
import { MACHINE } from "../ha/postgres/tuning.ts";
import type { NodeConfig } from "../platform/config/node_config.ts";
import { NAME_TYPE } from "../platform/config/sections/value_types.ts";
import type { JsonOf } from "../platform/http/contract.ts";
import { type LevelRange, LEVELS, whyUnfit } from "../platform/state/level.ts";
import { LEVEL, type NodeMachine, valuePart } from "../platform/state/machine.ts";
import { MEMBER_TABLE } from "../platform/state/parts.ts";

const EXPIRY_BYTES = 6;
const ID_BYTES = 14;
const KEY_BYTES = 16;
const NONCE_BYTES = 12;
const TAG_BYTES = 16;
const CIPHER = "aes-128-gcm";
const TOKEN_TEXT = /^pgraft_join_([\w-]{83})@(\S+)$/;
/** Failover needs no time of day, but the expiry of tokens and `now()` after a failover do. */
const MAX_CLOCK_OFFSET_MS = 300_000;
const MINUTE_MS = 60_000;
const MAX_NODE_ID = 1000;
/** Root writes these into a configuration, where a line break would add a setting. */
const LINE = v.pipe(v.string(), v.regex(/^.+$/));
const PLACE_NAME = v.optional(v.pipe(v.string(), v.check((text) => NAME_TYPE.parse(text).ok)));
const PLACE = v.object({ zone: PLACE_NAME, site: PLACE_NAME });

/** Admits one node. Any member can check it with the cluster secret, so only its use is stored. */
export interface JoinToken {
  /** The public part, in hex: the expiry, then random bytes. */
  readonly id: string;
  /** Encrypts the request and the response. It is never sent. */
  readonly key: Uint8Array;
  /** The digest of the public key of the member's API certificate, whoever issued it. */
  readonly pin: Uint8Array;
  /** The API of a member. */
  readonly address: HostPort;
}

/** Derives the key of a token. It depends on the ID, so nobody can change the expiry. */
export function joinTokenKey(secret: string, id: string): Uint8Array {
  return createHmac("sha256", secret).update(`pgraft join token ${id}`).digest().subarray(0, KEY_BYTES);
}

/** Reads the expiry from a token's ID. */
export function joinTokenExpiryMs(id: string): number {
  return Buffer.from(id, "hex").readUIntBE(0, EXPIRY_BYTES);
}

/** Computes the pin of a certificate, given as DER. */
export function pinOf(certificate: Uint8Array): Buffer {
  const { publicKey } = new X509Certificate(certificate);
  return createHash("sha256").update(publicKey.export({ type: "spki", format: "der" })).digest();
}

/** Creates the text of a token. */
export function createJoinToken(
  { secret, pin, address, expiresAtMs }: {
    readonly secret: string;
    readonly pin: Uint8Array;
    readonly address: HostPort;
    readonly expiresAtMs: number;
  },
): string {
  const id = randomBytes(ID_BYTES);
  id.writeUIntBE(expiresAtMs, 0, EXPIRY_BYTES);
  const key = joinTokenKey(secret, id.toString("hex"));
  const bytes = Buffer.concat([id, key, pin]);
  return `pgraft_join_${bytes.toString("base64url")}@${formatHostPort(address)}`;
}

/** Parses the text of a token. The error does not quote it. */
export function parseJoinToken(text: string): JoinToken {
  const [, encoded = "", hostPort = ""] = TOKEN_TEXT.exec(text) ?? [];
  const address = parseHostPort(hostPort);
  if (address === null) {
    throw new Error(
      "That is no join token: copy all of pgraft_join_…@HOST:PORT, which pgraft ctl join-token prints on a member",
    );
  }
  const bytes = Buffer.from(encoded, "base64url");
  return {
    id: bytes.toString("hex", 0, ID_BYTES),
    key: bytes.subarray(ID_BYTES, ID_BYTES + KEY_BYTES),
    pin: bytes.subarray(ID_BYTES + KEY_BYTES),
    address,
  };
}

/** Encrypts and authenticates a message. TLS does not prove that the other end knows the token. */
export function encryptJoinMessage(key: Uint8Array, message: object): string {
  const nonce = randomBytes(NONCE_BYTES);
  const cipher = createCipheriv(CIPHER, key, nonce);
  const data = [cipher.update(JSON.stringify(message), "utf8"), cipher.final()];
  return Buffer.concat([nonce, ...data, cipher.getAuthTag()]).toString("base64url");
}

/** Decrypts a message; null if it was changed or has another key. */
export function decryptJoinMessage(key: Uint8Array, text: string): unknown {
  const bytes = Buffer.from(text, "base64url");
  if (bytes.length <= NONCE_BYTES + TAG_BYTES) return null;
  try {
    const cipher = createDecipheriv(CIPHER, key, bytes.subarray(0, NONCE_BYTES));
    cipher.setAuthTag(bytes.subarray(-TAG_BYTES));
    const data = cipher.update(bytes.subarray(NONCE_BYTES, -TAG_BYTES));
    return JSON.parse(Buffer.concat([data, cipher.final()]).toString());
  } catch {
    return null;
  }
}

/** What a node says about itself before it becomes a member. */
export interface NodeIntroduction {
  readonly name?: string | undefined;
  /** Its wall-clock time. */
  readonly nowMs?: number;
  readonly levels?: LevelRange | undefined;
}

export function introduce(name: string | undefined): NodeIntroduction & { readonly nowMs: number } {
  return { name, nowMs: Date.now(), levels: LEVELS };
}

/** Describes a new node whose version can't run at the cluster's feature level; null if it can. */
export function levelObjection(levels: LevelRange | undefined, machine: NodeMachine): string | null {
  const why = levels && whyUnfit(levels, machine.get(LEVEL));
  return why ? `The cluster ${why}` : null;
}

/** The place that a node's settings name. It has the default site only if the operator has written that. */
export function namedPlace({ node: { zone, site } }: NodeConfig): Place {
  return { ...zone && { zone }, ...site && { site } };
}

/**
 * Describes a clock that is far off.
 *
 * @param offsetMs How far the clock of the node that shows the text is ahead.
 * @param peer The node that it was compared with.
 * @returns The text; null if the clocks are close enough.
 */
export function clockObjection(offsetMs: number, peer: number): string | null {
  const distanceMs = Math.abs(offsetMs);
  if (distanceMs <= MAX_CLOCK_OFFSET_MS) return null;
  const distance = formatDuration(Math.round(distanceMs / MINUTE_MS) * MINUTE_MS);
  const side = offsetMs > 0 ? "ahead of" : "behind";
  return `This machine's clock is ${distance} ${side} that of node ${peer}: run "timedatectl set-ntp true" where it is wrong`;
}

/** Describes a name that one of the other nodes has; null if it is free. */
export function nameObjection(
  name: string | undefined,
  others: readonly { readonly id: number; readonly name?: string | undefined }[],
): string | null {
  const owner = others.find((other) => other.name === name);
  if (name === undefined || !owner) return null;
  return `Another node (ID ${owner.id}) has the name ${name} already: write "name = ANOTHER" in [node], or give --node-name or --replace`;
}

/** Describes an address at which no member could be called; null if it is valid. */
export function addressObjection(address: string): string | null {
  const parsed = parseHostPort(address);
  if (parsed !== null && !isBlockedPort(parsed.port)) return null;
  const why = parsed === null ? "is no host:port" : "has a port that clients of HTTP refuse; give the node another";
  return `raft_address: "${address}" ${why}`;
}

/** Returns why a member turns a new node away; null if it does not. */
export function newcomerObjection({ name, nowMs, levels }: NodeIntroduction, member: {
  readonly id: number;
  readonly machine: NodeMachine;
  /** The members, without one that the new node replaces. */
  readonly others: readonly { readonly id: number }[];
}): string | null {
  const named = member.others.flatMap(({ id }) => member.machine.get(MEMBER_TABLE).get(id) ?? []);
  return levelObjection(levels, member.machine) ?? nameObjection(name, named) ??
    (nowMs === undefined ? null : clockObjection(nowMs - Date.now(), member.id));
}

/** A redeemed join token. */
interface UsedJoinToken {
  readonly tokenId: string;
  /** The run of `pgraft init` that used it. Its retries get the same result. */
  readonly attempt: string;
  readonly nodeId: number;
  /** The node whose ID the new one takes. Its incarnation is null if it is no member any more. */
  readonly replaces: { readonly id: number; readonly incarnation: number | null } | null;
}

/** Redeems a token. */
export interface UseJoinToken extends Omit<UsedJoinToken, "nodeId"> {
  /** The IDs of current and former members. */
  readonly takenIds: readonly number[];
}

type JoinTokenResult = { readonly kind: "admitted" | "used"; readonly nodeId: number } | { readonly kind: "full" };

export const USED_JOIN_TOKENS = valuePart<readonly UsedJoinToken[], UseJoinToken, JoinTokenResult>({
  id: 8,
  name: "joins",
  empty: [],
  // Gives the node the ID of the one that it replaces, or the lowest that no node has had.
  apply: (state, { tokenId, attempt, replaces, takenIds }) => {
    const earlier = state.find((one) => one.tokenId === tokenId);
    if (earlier) {
      const kind = earlier.attempt === attempt ? "admitted" : "used";
      return { state, result: { kind, nodeId: earlier.nodeId } };
    }
    const taken = new Set([...takenIds, ...state.map(({ nodeId }) => nodeId)]);
    let nodeId = replaces?.id ?? 1;
    while (!replaces && taken.has(nodeId)) nodeId += 1;
    if (nodeId > MAX_NODE_ID) return { state, result: { kind: "full" } };
    return { state: [...state, { tokenId, attempt, nodeId, replaces }], result: { kind: "admitted", nodeId } };
  },
});

/** What a new node sends, encrypted with its token. */
export const ADMISSION_REQUEST = v.object({
  /** The same in every retry of one `pgraft init`. */
  attempt: v.pipe(v.string(), v.uuid()),
  name: v.optional(v.string()),
  raftAddress: v.string(),
  machine: v.optional(MACHINE),
  place: v.optional(PLACE),
  /** The further names that its certificate must have. */
  tlsNames: v.optional(v.array(v.string())),
  /** Set if it takes the place of the node that has its name. */
  replacesAs: v.optional(v.picklist(["data", "witness"])),
  nowMs: v.number(),
  levels: v.optional(v.object({ min: v.number(), max: v.number() })),
});

/** What a member responds, encrypted with the token. */
export const ADMISSION = v.object({
  attempt: v.string(),
  nodeId: v.number(),
  clusterName: LINE,
  peers: v.array(LINE),
  superuser: LINE,
  /** With what it inherits from the node that it replaces. */
  place: PLACE,
  secret: v.string(),
  caCertificates: v.string(),
  caKey: v.string(),
  tlsNames: v.array(LINE),
  /** The paths of the operator's certificate for PostgreSQL. Null without TLS, and absent with pgraft's certificate. */
  postgresTls: v.nullish(v.object({ cert: LINE, key: LINE, ca: LINE })),
  warning: v.optional(v.string()),
});

/** A new node's request. */
export type AdmissionRequest = JsonOf<typeof ADMISSION_REQUEST>;

/** All that a new node needs to join. */
export type Admission = JsonOf<typeof ADMISSION>;
