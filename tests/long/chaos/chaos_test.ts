import {
  assert,
  assertEquals,
  assertMatch,
  assertNotEquals,
} from "@std/assert";
import { join } from "node:path";
import { listNames } from "../../../base/mod.ts";
import {
  parseStandLine,
  readStandScript,
  standHelp,
} from "../../../cli/stand/mod.ts";
import { FAULT_SCRIPTS } from "../../kits/nodes/stand_kit.ts";
import { findListAnomalies, type ListTransaction } from "./list_anomalies.ts";
import { createChaosRecorder, formatChaosTable } from "./report.ts";
import { chaosSchedule } from "./schedule.ts";

Deno.test("a seed always gives the same rounds, in the stand's commands", () => {
  const draw = (seed: number): string[] =>
    chaosSchedule({ seed, nodes: 5, otherProgram: "old" }).take(300).flatMap((
      { lines },
    ) => lines).toArray();
  assertEquals(draw(1), draw(1));
  assertNotEquals(draw(1), draw(2));
  assert(draw(1).every(parseStandLine));
});

Deno.test("docs/faults.md has every command and every script", async () => {
  const page = await Deno.readTextFile(
    join(FAULT_SCRIPTS, "../../../docs/faults.md"),
  );
  assert(page.includes(standHelp()));
  for (const name of await listNames(FAULT_SCRIPTS)) {
    await readStandScript(join(FAULT_SCRIPTS, name));
    assert(page.includes(name), name);
  }
});

Deno.test("the order of lists shows each anomaly", () => {
  const first: ListTransaction = {
    id: 1,
    readKey: 1,
    read: [],
    writeKey: 0,
    outcome: "acknowledged",
  };
  const cases: [Partial<ListTransaction>, number[][], RegExp][] = [
    [{}, [[1], [2]], /^$/],
    [{ outcome: "unknown" }, [[1], []], /^$/],
    [{}, [[1], []], /is lost/],
    [{}, [[1], [2, 2]], /twice/],
    [{ outcome: "aborted" }, [[1], [2]], /aborted/],
    [{ read: [7] }, [[1], [2]], /did not last/],
    // Write skew, and a lost update.
    [{ read: [] }, [[1], [2]], /No serial order/],
    [{ read: [], writeKey: 0 }, [[1, 2], []], /No serial order/],
  ];
  for (const [more, lists, expected] of cases) {
    const second = {
      ...first,
      id: 2,
      readKey: 0,
      read: [1],
      writeKey: 1,
      ...more,
    };
    assertMatch(
      findListAnomalies([first, second], new Map(lists.entries())).join(),
      expected,
    );
  }
});

Deno.test("only seconds with a whole majority count for availability", () => {
  let nowMs = 0;
  const recorder = createChaosRecorder(() => nowMs);
  recorder.beginRound("cut");
  for (; nowMs < 6000; nowMs += 500) {
    recorder.sample(nowMs !== 1500);
    if (nowMs < 1000 || nowMs >= 3000) recorder.acknowledged();
  }
  assertMatch(
    formatChaosTable(recorder.rounds),
    /cut +1 +2500 +2500 +2500 +5 +80.0/,
  );
});
