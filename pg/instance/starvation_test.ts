import { assertEquals } from "@std/assert";
import { isExplainedByLoad } from "./starvation.ts";

Deno.test("isExplainedByLoad() excuses a slow server on a busy machine, but no frozen one and no hung disk", () => {
  const cases = [
    ["15.1 9 5 2/300 7", "SSR", true],
    ["0.5 0 0 15/300 7", "SSS", true],
    ["1.9 9 9 2/300 7", "SSR", false],
    ["15.1 9 5 15/300 7", "STR", false],
    ["15.1 9 5 15/300 7", "SDR", false],
  ] as const;
  for (const [loadavg, states, expected] of cases) {
    assertEquals(
      isExplainedByLoad({ loadavg, processors: 2, states: [...states] }),
      expected,
      `${loadavg} ${states}`,
    );
  }
});
