/** A serializable transaction that read one list, and then appended its ID to one. */
export interface ListTransaction {
  readonly id: number;
  readonly readKey: number;
  readonly read: readonly number[];
  readonly writeKey: number;
  readonly outcome: "acknowledged" | "aborted" | "unknown";
}

type Lists = ReadonlyMap<number, readonly number[]>;

/** Finds what serializable isolation and durability forbid. The final lists give the order of all writes. */
export function findListAnomalies(transactions: readonly ListTransaction[], lists: Lists): string[] {
  const items = [...lists.values()].flat();
  const held = new Set(items);
  const committed = transactions.filter(({ id, outcome }) => held.has(id) && outcome !== "aborted");
  const lost = transactions.filter(({ id, outcome }) => outcome === "acknowledged" && !held.has(id));
  const dirty = committed.filter(({ read, readKey }) => read.some((id, at) => lists.get(readKey)?.[at] !== id));
  const cycle = leftInCycles(dependenciesOf(committed, lists));
  return [
    ...lost.map(({ id }) => `Append ${id} was acknowledged and is lost`),
    ...dirty.map(({ id }) => `Transaction ${id} read a list that did not last`),
    ...items.length > committed.length ? ["A list holds an append twice, or one that was aborted"] : [],
    ...cycle.length > 0 ? [`No serial order exists, from transaction ${cycle[0]} on`] : [],
  ];
}

/** Maps each transaction to those that must come after it. */
function dependenciesOf(committed: readonly ListTransaction[], lists: Lists): Map<number, number[]> {
  const after = new Map(committed.map(({ id }) => [id, [] as number[]]));
  const order = (first?: number, second?: number): void => {
    if (first !== undefined && second !== undefined && first !== second) {
      after.get(first)?.push(second);
    }
  };
  for (const list of lists.values()) {
    list.forEach((id, at) => order(id, list[at + 1]));
  }
  for (const { id, read, readKey } of committed) {
    order(read.at(-1), id);
    order(id, lists.get(readKey)?.[read.length]);
  }
  return after;
}

/** Sorts topologically, and returns what can't be sorted. */
function leftInCycles(after: ReadonlyMap<number, readonly number[]>): number[] {
  const waits = new Map<number, number>();
  for (const id of [...after.values()].flat()) {
    waits.set(id, (waits.get(id) ?? 0) + 1);
  }
  const free = [...after.keys()].filter((id) => !waits.has(id));
  for (const id of free) {
    for (const next of after.get(id) ?? []) {
      waits.set(next, (waits.get(next) ?? 0) - 1);
      if (waits.get(next) === 0) free.push(next);
    }
  }
  return [...after.keys()].filter((id) => waits.get(id));
}
