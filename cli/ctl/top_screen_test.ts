import { assert, assertEquals, assertMatch } from "@std/assert";
import { CLUSTER_RESPONSE } from "../../server/ha/schemas.ts";
import { SESSIONS_RESPONSE } from "../../server/health/schemas.ts";
import { sampleOf } from "../../tests/kits/server/api/sample_kit.ts";
import { createPaint } from "../io.ts";
import { pressTopKey, type TopFrame, type TopScreen, topScreenLines } from "./top.ts";

function frameOf(pids: readonly number[]): TopFrame {
  const evil = `\x1b[2J\x9b${"x".repeat(200)}`;
  const sessions = pids.map((pid) => ({ pid, state: "active", user: evil, statement: evil }));
  return {
    time: "",
    cluster: sampleOf(CLUSTER_RESPONSE, { name: evil }),
    slots: [],
    ...sampleOf(SESSIONS_RESPONSE, { sessions }),
  };
}

function screenAfter(pids: readonly number[], keys: string): TopScreen {
  return [...keys].reduce<TopScreen>(pressTopKey, {
    frame: frameOf(pids),
    failure: null,
    view: "busy",
    selected: null,
    footer: { kind: "note", lines: [] },
  });
}

Deno.test("a refresh never turns top's keys on another session", () => {
  for (
    const [before, pids, after, expected] of [
      ["j", [2, 1], "ty", 1],
      ["j", [2], "ty", null],
      ["jt", [2], "y", 1],
      ["jt", [1], "\r", null],
      ["", [1], "ty", null],
    ] as const
  ) {
    const refreshed = { ...screenAfter([1, 2], before), frame: frameOf(pids) };
    const { footer } = [...after].reduce(pressTopKey, refreshed);
    assertEquals(footer.kind === "sending" ? footer.order.target.pid : null, expected);
  }
});

Deno.test("top fits any screen, scrolls to the selection, and prints no control character", () => {
  const pids = Array.from({ length: 99 }, (_, at) => at + 1);
  for (const [columns, rows] of [[80, 24], [200, 60], [20, 3]] as const) {
    for (const key of ["", "t", "\r"]) {
      const lines = topScreenLines(screenAfter(pids, "j".repeat(70) + key), { columns, rows }, createPaint(false));
      assertEquals(lines.length, rows);
      assert(lines.every(({ length }) => length <= columns));
      assertEquals(lines.join("").match(/\p{Cc}/u), null);
      if (rows > 3) assertMatch(lines.join("\n"), /^> +70 /m);
    }
  }
});
