/** Tracks the values that each setting may have, given the responses to the operators' requests. */
export interface ExpectedValues {
  /** Records the start of a change. */
  begin(things: ValuesByName): ExpectedChange;
  /** Returns the values that each setting may have now. */
  possible(): ReadonlyMap<string, ReadonlySet<string>>;
}

/** Values by setting name. */
export type ValuesByName = Readonly<Record<string, string>>;

/** A change in progress. */
export interface ExpectedChange {
  /** Records the outcome. A change with an unknown outcome may still take effect later. */
  end(kind: "ok" | "refused" | "unknown"): void;
}

interface Thing {
  values: Set<string>;
  /** Values of changes with an unknown outcome. */
  readonly late: Set<string>;
  readonly running: Set<{ isAlone: boolean }>;
}

/** Creates an empty tracker. */
export function createExpected(): ExpectedValues {
  const known = new Map<string, Thing>();
  const thing = (name: string): Thing => {
    const found = known.get(name) ?? { values: new Set(), late: new Set(), running: new Set() };
    known.set(name, found);
    return found;
  };
  return {
    begin(things): ExpectedChange {
      const own = { isAlone: true };
      for (const name of Object.keys(things)) {
        const { running } = thing(name);
        running.add(own);
        // The order of concurrent changes is unknown.
        if (running.size > 1) {
          for (const one of running) one.isAlone = false;
        }
      }
      return {
        end(kind): void {
          for (const [name, value] of Object.entries(things)) {
            const { values, late, running } = thing(name);
            running.delete(own);
            if (kind === "refused") continue;
            if (kind === "unknown") late.add(value);
            else if (own.isAlone) thing(name).values = new Set([value]);
            else values.add(value);
          }
        },
      };
    },
    possible: () =>
      new Map(
        // Without an acknowledged change, a setting may still have its initial value, which is not recorded.
        [...known].filter(([, { values }]) => values.size > 0).map((
          [name, { values, late }],
        ) => [name, values.union(late)]),
      ),
  };
}
