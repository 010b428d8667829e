import { assertEquals } from "@std/assert";
import * as v from "valibot";
import { CLUSTER_RESPONSE } from "../../server/status/schemas.ts";
import { sampleOf } from "../../tests/kits/server/api/sample_kit.ts";
import { wordingOf } from "../../tests/wording/mod.ts";
import { createPaint } from "../framework/text.ts";
import { type DemoScreen, fitToTerminal, renderDemoScreen } from "./screen.ts";

const assertWording = wordingOf(import.meta.url);

const BODY = {
  term: 3,
  has_quorum: true,
  primary: { id: 2, epoch: 2, timeline: 3, lsn: "0/3000060" },
  sync: { mode: "quorum", required: 1, standbys: [1, 3] },
  members: [
    { id: 1, role: "none", state: "stopped", raft: "follower", timeline: 2 },
    { id: 2, role: "primary", state: "running", raft: "leader", open: true, timeline: 3 },
    { id: 3, role: "standby", state: "streaming", raft: "follower", timeline: 3, lag_bytes: 2048 },
  ],
};

const PICTURE: DemoScreen = {
  postgresVersion: "PostgreSQL 18.4 from npm",
  root: "/tmp/pgraft-demo-1",
  password: "secret",
  webUi: { url: "http://127.0.0.1:7401/#demo&token=t", isOpen: true },
  nodes: [1, 2, 3].map((id) => ({
    id,
    condition: id === 1 ? "killed" : "running",
    ports: { postgres: 5430 + id, readWrite: 7430 + id },
  })),
  view: v.parse(CLUSTER_RESPONSE, sampleOf(CLUSTER_RESPONSE, BODY)),
  acknowledged: 1234,
  sinceLastRowMs: 12,
  lost: 0,
  events: [{ what: "node1 was killed", downtimeMs: 231, outcome: "node2 is now the primary" }],
  note: "",
};

Deno.test("renderDemoScreen() shows the nodes, what was done and what it cost, and what can be done", async (t) => {
  await assertWording(t, renderDemoScreen(PICTURE, createPaint(false)).join("\n"));
});

Deno.test("renderDemoScreen() says when nobody answers, rows are lost, or nothing is known", async (t) => {
  const shown = (change: Partial<DemoScreen>): string[] =>
    renderDemoScreen({ ...PICTURE, ...change }, createPaint(false));
  const lines = shown({ lost: 2, sinceLastRowMs: 1500, view: null, note: "Wait" });
  assertEquals(lines[9], "Wait");
  assertEquals(lines[4]?.split(/ +/), ["2", "running", "-", "-", "-", "-", "-", "127.0.0.1:5432"]);
  const gone = PICTURE.nodes.map((node) => ({
    ...node,
    condition: node.id === 2 ? "frozen" as const : node.condition,
  }));
  await assertWording(t, {
    "rows lost, and no answer": lines[7],
    "two nodes down": shown({ nodes: gone })[9],
    "rows not checked": shown({ lost: null })[7],
  });
});

Deno.test("fitToTerminal() keeps what a terminal has room for", () => {
  const lines = ["a", "\x1b[1m12345678\x1b[22m", "1234567890", "b"];
  for (
    const [columns, rows, kept] of [[80, 24, 4], [8, 24, 4], [80, 4, 3], [8, 5, 3], [8, 4, 2], [80, 1, 0]] as const
  ) {
    assertEquals(fitToTerminal(lines, { columns, rows }).length, kept);
  }
});
