import { Buffer } from "node:buffer";
import { decodeJson, encodeJson, invariant } from "../../../base/mod.ts";
import type { Index, RaftOperation, RaftStateMachine, SnapshotRestore, Term } from "../../../raft/mod.ts";
import { PIECE_BYTES } from "../../../raft/node/mod.ts";
import { decodePartOperation, type PartOperation } from "./envelope.ts";
import { type ChangeState, IDEMPOTENCY_KEY_REUSED, IDEMPOTENCY_OK, IdempotencyTable } from "./idempotency.ts";

/** The section of a snapshot that holds the idempotency keys. The others have the IDs of their parts. */
const IDEMPOTENCY_SECTION = 0;

export interface Codec<T> {
  encode(value: T): Uint8Array;
  decode(bytes: Uint8Array): T;
}

export const JSON_CODEC = { encode: encodeJson, decode: decodeJson };

export const MAP_CODEC = {
  encode: (map: ReadonlyMap<unknown, unknown>) => encodeJson([...map]),
  decode: <K, V>(bytes: Uint8Array) => new Map(decodeJson<[K, V][]>(bytes)),
};

/** The log entry that is being applied. */
interface AppliedEntry {
  readonly index: Index;
  readonly term: Term;
  /** Gives the state of the other parts. */
  readonly machine: NodeMachine;
}

/** A feature's part of the replicated state: a state `S`, which commands `C` change with a result `R`. */
export interface StatePart<S = unknown, C = unknown, R = unknown> {
  /** From 1 to 127. Log entries and snapshots hold it, so it never changes. */
  readonly id: number;
  readonly name: string;
  readonly commands: Codec<C>;
  readonly results: Codec<R>;
  create(machine: NodeMachine): S;
  /** Must be deterministic. */
  apply(state: S, command: C, entry: AppliedEntry): { readonly state: S; readonly result: R };
  /** Captures the state now. The pieces are read later. */
  snapshot(state: S, index: Index): Iterable<Uint8Array>;
  restore(state: S, index: Index): { piece(bytes: Uint8Array): void; done(): S };
}

/** Defines a part whose state is a small immutable value, and whose commands and results are JSON. */
export function valuePart<S, C, R>(
  { empty, codec = JSON_CODEC, ...part }: Pick<StatePart<S, C, R>, "id" | "name" | "apply"> & {
    readonly empty: S;
    readonly codec?: Codec<NoInfer<S>>;
  },
): StatePart<S, C, R> {
  return {
    ...part,
    commands: JSON_CODEC,
    results: JSON_CODEC,
    create: () => empty,
    *snapshot(state): Generator<Uint8Array> {
      const bytes = codec.encode(state);
      for (let at = 0; at < bytes.length; at += PIECE_BYTES) yield bytes.subarray(at, at + PIECE_BYTES);
    },
    restore: () => {
      const pieces: Uint8Array[] = [];
      return { piece: (bytes) => pieces.push(bytes.slice()), done: () => codec.decode(Buffer.concat(pieces)) };
    },
  };
}

/** A node's replicated state: the parts of all features, and the results of calls with an idempotency key. */
export class NodeMachine implements RaftStateMachine {
  readonly #parts: ReadonlyMap<number, StatePart>;
  readonly #states: unknown[] = [];
  #idempotency = new IdempotencyTable();
  #applied: Index = 0;

  constructor(parts: readonly StatePart[]) {
    this.#parts = new Map(parts.map((part) => [part.id, part]));
    invariant(this.#parts.size === parts.length, "each part has its own ID");
    for (const part of parts) this.#states[part.id] = part.create(this);
  }

  /** A part's state, as far as it is applied here. */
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
    const verdict = this.#idempotency.lookUp(idempotencyKey);
    if (verdict.kind === "reused") return Uint8Array.of(IDEMPOTENCY_KEY_REUSED);
    if (verdict.kind === "repeated") return verdict.result;
    const result = prefixSection(IDEMPOTENCY_OK, this.#apply(operation, index, term));
    this.#idempotency.store(idempotencyKey, result);
    return result;
  }

  createSnapshot(index: Index): Iterable<Uint8Array> {
    return joinSections([
      [IDEMPOTENCY_SECTION, this.#idempotency.snapshot()],
      ...this.#parts.values().map((part) => [part.id, part.snapshot(this.get(part), index)] as const),
    ]);
  }

  restoreFromSnapshot(index: Index): SnapshotRestore {
    const idempotency = new IdempotencyTable();
    const results = idempotency.restore();
    const restores = new Map(this.#parts.values().map((part) => [part.id, part.restore(this.get(part), index)]));
    return {
      piece: (data) => {
        const [section = 0, piece] = [data[0], data.subarray(1)];
        if (section === IDEMPOTENCY_SECTION) results.piece(piece);
        else (restores.get(section) ?? unknownPart(section)).piece(piece);
      },
      done: () => {
        results.done();
        for (const [id, restore] of restores) this.#states[id] = restore.done();
        this.#idempotency = idempotency;
        this.#applied = index;
      },
    };
  }

  #apply({ part: id, data }: PartOperation, index: Index, term: Term): Uint8Array {
    if (id === 0) return encodeJson({ kind: "done" });
    const part = this.#parts.get(id) ?? unknownPart(id);
    const { state, result } = part.apply(this.get(part), part.commands.decode(data), { index, term, machine: this });
    this.#states[id] = state;
    return part.results.encode(result);
  }
}

function unknownPart(id: number): never {
  throw new RangeError(`Part ${id} of the replicated state is unknown: run the same version on every member`);
}

/** Chains the pieces of several snapshots, and starts each piece with the number of its section. */
function* joinSections(sections: readonly (readonly [number, Iterable<Uint8Array>])[]): Generator<Uint8Array> {
  for (const [section, pieces] of sections) {
    for (const piece of pieces) yield prefixSection(section, piece);
  }
}

function prefixSection(section: number, piece: Uint8Array): Uint8Array {
  const bytes = new Uint8Array(1 + piece.length);
  bytes[0] = section;
  bytes.set(piece, 1);
  return bytes;
}
