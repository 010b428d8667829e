/**
 * The state machine that Raft drives. It dispatches each committed entry to the {@linkcode StatePart} that it names,
 * deduplicates retries, and combines the snapshots of all parts. To add replicated state, define a {@linkcode
 * valuePart} and list it in `STATE_PARTS`.
 *
 * @module
 */
import { Buffer } from "node:buffer";
import { decodeJson, encodeJson, invariant } from "../../../base/mod.ts";
import type { Index, RaftOperation, RaftStateMachine, SnapshotRestore, Term } from "../../../raft/mod.ts";
import { PIECE_BYTES } from "../../../raft/node/mod.ts";
import { decodePartOperation, NO_PART, type PartOperation } from "./envelope.ts";
import { type ChangeState, IDEMPOTENCY_KEY_REUSED, IDEMPOTENCY_OK, IdempotencyTable } from "./idempotency.ts";
import { type Level, NO_LEVEL, requireKnownLevel } from "./level.ts";

/** The section of a snapshot that holds the idempotency keys. The others have the IDs of their parts. */
const IDEMPOTENCY_SECTION = 0;

/** The result of a command that can't be refused. */
export const DONE = { kind: "done" } as const;

export interface Codec<T> {
  encode(value: T): Uint8Array;
  decode(bytes: Uint8Array): T;
}

export const JSON_CODEC = { encode: encodeJson, decode: decodeJson };

/** Encodes a map as a JSON array of its entries. */
export const MAP_CODEC = {
  encode: (map: ReadonlyMap<unknown, unknown>) => encodeJson([...map]),
  decode: <K, V>(bytes: Uint8Array) => new Map(decodeJson<[K, V][]>(bytes)),
};

/** The log entry that is being applied. */
interface AppliedEntry {
  readonly index: Index;
  readonly term: Term;
  /** Gives the feature level, and the state of the other parts. */
  readonly machine: NodeMachine;
}

/** A feature's part of the replicated state: a state `S`, which commands `C` change with a result `R`. */
export interface StatePart<S = unknown, C = unknown, R = unknown> {
  /** From 1 to 127. Log entries and snapshots hold it, so it never changes. */
  readonly id: number;
  readonly name: string;
  /** The feature level that introduced the part. Omit it for a part that has always existed. */
  readonly level?: number;
  /** The feature level that a command needs, if that may be a later one than the part's. */
  levelOf?(command: C): number;
  readonly commands: Codec<C>;
  readonly results: Codec<R>;
  /** Returns the initial state. The parts listed after this one do not exist yet. */
  create(machine: NodeMachine): S;
  /** Must be deterministic. What it does at a released feature level never changes, not even to fix a bug. */
  apply(state: S, command: C, entry: AppliedEntry): { readonly state: S; readonly result: R };
  /** Captures the state now. The pieces are read later. */
  snapshot(state: S, index: Index): Iterable<Uint8Array>;
  /** Begins to read a snapshot. `piece` receives each piece in order, and `done` returns the restored state. */
  restore(state: S, index: Index): { piece(bytes: Uint8Array): void; done(): S };
}

interface ValuePartOptions<S, C, R> extends Pick<StatePart<S, C, R>, "id" | "name" | "level" | "levelOf" | "apply"> {
  /** The initial state. */
  readonly empty: S;
  /** Encodes the state in snapshots. The default is JSON. */
  readonly codec?: Codec<NoInfer<S>>;
}

/** Defines a part whose state is a small immutable value, and whose commands and results are JSON. */
export function valuePart<S, C, R>(options: ValuePartOptions<S, C, R>): StatePart<S, C, R> {
  const { empty, codec = JSON_CODEC, ...part } = options;
  return {
    ...part,
    commands: JSON_CODEC,
    results: JSON_CODEC,
    create: () => empty,
    *snapshot(state): Generator<Uint8Array> {
      const bytes = codec.encode(state);
      for (let offset = 0; offset < bytes.length; offset += PIECE_BYTES) {
        yield bytes.subarray(offset, offset + PIECE_BYTES);
      }
    },
    restore: () => {
      const pieces: Uint8Array[] = [];
      return { piece: (bytes) => pieces.push(bytes.slice()), done: () => codec.decode(Buffer.concat(pieces)) };
    },
  };
}

/** The feature level (see level.ts), which only rises. A command with `isFirst` applies only if no level is set yet. */
export const LEVEL: StatePart<Level, Level & { readonly isFirst?: true }, typeof DONE> = {
  id: 5,
  name: "level",
  commands: JSON_CODEC,
  results: JSON_CODEC,
  create: () => NO_LEVEL,
  apply: (state, { level, since, isFirst }) => {
    const rises = isFirst ? state.level === NO_LEVEL.level : level > state.level;
    return { state: rises ? requireKnownLevel({ level, since }) : state, result: DONE };
  },
  snapshot: (state) => [encodeJson(state)],
  restore: (state) => ({
    piece: (bytes) => {
      state = requireKnownLevel(decodeJson(bytes));
    },
    done: () => state,
  }),
};

/** A node's replicated state: the parts of all features, and the results of calls with an idempotency key. */
export class NodeMachine implements RaftStateMachine {
  readonly #parts: ReadonlyMap<number, StatePart>;
  /** The state of each part, indexed by its ID. */
  readonly #states: unknown[] = [];
  #idempotency = new IdempotencyTable();
  #applied: Index = 0;

  constructor(features: readonly StatePart[]) {
    // The level comes first in a snapshot, so that an older build reports it before failing on an unknown part.
    const parts = [LEVEL, ...features];
    this.#parts = new Map(parts.map((part) => [part.id, part]));
    invariant(this.#parts.size === parts.length, "each part has its own ID");
    for (const part of parts) this.#states[part.id] = part.create(this);
  }

  /** The feature level, as applied on this node. */
  get level(): number {
    return this.get(LEVEL).level;
  }

  /** A part's state, as applied on this node. */
  get<S, C, R>(part: StatePart<S, C, R>): S {
    return this.#states[part.id] as S;
  }

  /** The outcome of a call, by its idempotency key. */
  change(key: Uint8Array): ChangeState {
    return this.#idempotency.stateOf(key);
  }

  getLastAppliedIndex(): Index {
    return this.#applied;
  }

  applyOperation({ data }: RaftOperation, index: Index, term = 0): Uint8Array {
    const operation = decodePartOperation(data);
    const { idempotencyKey } = operation;
    this.#applied = index;
    if (!idempotencyKey) return this.#apply(operation, index, term);

    // With a key, the result begins with a status byte.
    const lookup = this.#idempotency.lookUp(idempotencyKey);
    if (lookup.kind === "reused") return Uint8Array.of(IDEMPOTENCY_KEY_REUSED);
    if (lookup.kind === "repeated") return lookup.result;

    const result = prependByte(IDEMPOTENCY_OK, this.#apply(operation, index, term));
    this.#idempotency.store(idempotencyKey, result);
    return result;
  }

  createSnapshot(index: Index): Iterable<Uint8Array> {
    // Capture all parts now, before another entry is applied. Only their encoding is lazy.
    const sections = this.#partsAtLevel().map((part) => ({
      id: part.id,
      pieces: part.snapshot(this.get(part), index),
    }));
    sections.push({ id: IDEMPOTENCY_SECTION, pieces: this.#idempotency.snapshot() });
    return joinSections(sections);
  }

  restoreFromSnapshot(index: Index): SnapshotRestore {
    const idempotency = new IdempotencyTable();
    const keysRestore = idempotency.restore();
    const restores = new Map(this.#parts.values().map((part) => [part.id, part.restore(this.get(part), index)]));
    return {
      piece: (data) => {
        // The first byte names the section. An empty piece goes to the idempotency table, which rejects it as damaged.
        const section = data[0] ?? IDEMPOTENCY_SECTION;
        const restore = section === IDEMPOTENCY_SECTION ? keysRestore : restores.get(section);
        if (!restore) unknownPart(section);
        restore.piece(data.subarray(1));
      },
      done: () => {
        keysRestore.done();
        // Restore the level first, because it determines which other parts the snapshot contains.
        this.#states[LEVEL.id] = restores.get(LEVEL.id)?.done();
        for (const { id } of this.#partsAtLevel()) {
          if (id !== LEVEL.id) this.#states[id] = restores.get(id)?.done();
        }
        this.#idempotency = idempotency;
        this.#applied = index;
      },
    };
  }

  /** The parts that exist at the current feature level, starting with the level itself. */
  #partsAtLevel(): StatePart[] {
    return [...this.#parts.values()].filter(({ level }) => level === undefined || level <= this.level);
  }

  #apply({ part: id, data }: PartOperation, index: Index, term: Term): Uint8Array {
    if (id === NO_PART) return encodeJson(DONE);
    const part = this.#parts.get(id) ?? unknownPart(id);
    const { state, result } = part.apply(this.get(part), part.commands.decode(data), { index, term, machine: this });
    this.#states[id] = state;
    return part.results.encode(result);
  }
}

function unknownPart(id: number): never {
  throw new RangeError(`Part ${id} of the replicated state is unknown to this version of pgraft`);
}

/** Chains the pieces of several snapshots, and starts each piece with the number of its section. */
function* joinSections(sections: readonly { id: number; pieces: Iterable<Uint8Array> }[]): Generator<Uint8Array> {
  for (const { id, pieces } of sections) {
    for (const piece of pieces) yield prependByte(id, piece);
  }
}

function prependByte(byte: number, data: Uint8Array): Uint8Array {
  const bytes = new Uint8Array(1 + data.length);
  bytes[0] = byte;
  bytes.set(data, 1);
  return bytes;
}
