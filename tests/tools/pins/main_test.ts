import { assertEquals } from "@std/assert";
import { newerThanPins } from "./main.ts";

Deno.test("newerThanPins() names newer minors, builds and majors, and no ended major", () => {
  const pinned = ["17.9.0-beta.9", "18.4.0-beta.17"];
  const cases: [string[], string[]][] = [
    [["14.23.0-beta.17", "17.8.0-beta.20"], []],
    [["17.12.0-beta.1", "17.10.0-beta.1"], ["17.12.0-beta.1"]],
    [["17.9.0-beta.10"], ["17.9.0-beta.10"]],
    [["19.0.0-beta.20"], ["19.0.0-beta.20"]],
  ];
  for (const [more, newer] of cases) {
    assertEquals(newerThanPins(pinned, [...pinned, ...more]), newer);
  }
});
