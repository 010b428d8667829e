import { assertEquals } from "@std/assert";
import type { BaseBackup, WalArchive } from "../../pg/archive/mod.ts";
import { sampleArchive, sampleBackup } from "../../tests/kits/pg/archive/archive_kit.ts";
import { whyNoSource } from "./clones.ts";

const FULL = sampleBackup(1, { timeline: 2, startLsn: 100, endLsn: 200 });
const NEWEST = sampleBackup(2, { timeline: 2, startLsn: 300, endLsn: 400, parent: FULL.id });
const DAMAGED = "It is damaged, or the archive lacks WAL after it";
const FORKED = "Its end is not in the primary's history";

interface Case {
  readonly forkLsn?: number;
  readonly full?: Partial<BaseBackup>;
  readonly newest?: Partial<BaseBackup>;
  readonly archive?: Partial<WalArchive>;
}

for (
  const [name, { forkLsn = 400, ...changes }, expected] of [
    ["that ends at a later switchover", {}, null],
    ["that ends beyond the fork of a forced failover", { forkLsn: 399 }, FORKED],
    ["of a timeline that no grant has", { newest: { timeline: 3 } }, FORKED],
    ["that builds on a damaged one", { full: { damage: "a test has failed" } }, DAMAGED],
    ["before a gap", { archive: { missing: [{ kind: "wal", fromLsn: 500, toLsn: 600, why: "lost" }] } }, DAMAGED],
    ["with a replaced key", { newest: { hasOldKey: true } }, "Its key was replaced"],
    ["that builds on a bad page", { full: { badPage: "base/5/1" } }, "It has a damaged page"],
  ] as [string, Case, string | null][]
) {
  Deno.test(`R29: a backup ${name} is ${expected ? "no" : "a"} source of a clone`, () => {
    const newest = { ...NEWEST, ...changes.newest };
    const archive = sampleArchive({ backups: [{ ...FULL, ...changes.full }, newest], ...changes.archive });
    const history = [{ timeline: 2, beginLsn: 0 }, { timeline: 6, beginLsn: forkLsn }];
    assertEquals(whyNoSource(archive, history, newest), expected);
  });
}
