/** What things may be set to, as far as the answers to those who changed them tell. */
export interface ExpectedValues {
  /** Notes that somebody begins to set things. */
  begin(things: ValuesByName): ExpectedChange;
  /** The values that each thing may have now. */
  possible(): ReadonlyMap<string, ReadonlySet<string>>;
}

/** Names of things and what they are set to. */
export type ValuesByName = Readonly<Record<string, string>>;

/** Somebody who sets things. */
export interface ExpectedChange {
  /** Notes what was answered. What has no sure answer may happen later, too. */
  end(kind: "ok" | "refused" | "unknown"): void;
}

interface Thing {
  values: Set<string>;
  /** What may still come. */
  readonly late: Set<string>;
  readonly running: Set<{ isAlone: boolean }>;
}

/** Begins with nothing known. */
export function createExpected(): ExpectedValues {
  const known = new Map<string, Thing>();
  const thing = (name: string): Thing => {
    const found = known.get(name) ??
      { values: new Set(), late: new Set(), running: new Set() };
    known.set(name, found);
    return found;
  };
  return {
    begin(things): ExpectedChange {
      const own = { isAlone: true };
      for (const name of Object.keys(things)) {
        const { running } = thing(name);
        running.add(own);
        // Which of two came last is not known.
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
        // Without one sure answer, a thing may still have its first value, which nobody has noted.
        [...known].filter(([, { values }]) => values.size > 0).map((
          [name, { values, late }],
        ) => [name, values.union(late)]),
      ),
  };
}
