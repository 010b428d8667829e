import { assertEquals } from "@std/assert";
import { EMPTY_STATE } from "../../pg/cluster/mod.ts";
import type { Leadership } from "../../raft/mod.ts";
import { EventJournal } from "../platform/observe/event_journal.ts";
import {
  createEventRecorder,
  type EventSources,
  type ObservedPostgres,
} from "./events.ts";

const LED: Leadership = {
  role: "follower",
  term: 2,
  leaderId: 1,
  removedAt: 0,
  configurationIndex: 1,
};

function sightsOf(): { -readonly [K in keyof EventSources]: EventSources[K] } {
  return {
    stage: () => "running",
    waitingFor: () => null,
    isDiskFull: () => false,
    leadership: () => null,
    members: () => [{ id: 1, role: "voter", address: "a:1" }],
    cluster: () => EMPTY_STATE,
    settings: () => ({ heartbeatIntervalMs: null, electionTimeoutMs: null }),
    postgres: () => null,
  };
}

function textsOf(journal: EventJournal): string[] {
  return Array.from(
    { length: journal.last() },
    (_, at) => journal.at(at + 1)?.kind ?? "",
  );
}

Deno.test("what a node finds in its log while it catches up is no news, and what comes then is", () => {
  const sights = sightsOf();
  const settings = { heartbeatIntervalMs: null, electionTimeoutMs: null };
  sights.settings = () => settings;
  const journal = new EventJournal();
  const teller = createEventRecorder(journal, sights);
  teller.observe();
  const old = { ...EMPTY_STATE, paused: true };
  sights.leadership = () => LED;
  sights.cluster = () => old;
  teller.observe();
  assertEquals(textsOf(journal), ["stage", "leader", "raft_role"]);

  teller.caughtUp();
  const news = { ...EMPTY_STATE, paused: false };
  sights.cluster = () => news;
  teller.observe();
  teller.observe();
  assertEquals(textsOf(journal).slice(3), ["paused"]);
});

Deno.test("members who were there while it caught up have not come in, and one more has", () => {
  const sights = sightsOf();
  sights.leadership = () => LED;
  const journal = new EventJournal();
  const teller = createEventRecorder(journal, sights);
  teller.observe();
  sights.leadership = () => ({ ...LED, configurationIndex: 3 });
  sights.members = () =>
    [1, 2].map((id) => ({
      id,
      role: "voter",
      address: `a:${id}`,
    }));
  teller.observe();
  teller.caughtUp();
  assertEquals(textsOf(journal).includes("members"), false);
  sights.leadership = () => ({ ...LED, configurationIndex: 5 });
  sights.members = () =>
    [1, 2, 3].map((id) => ({
      id,
      role: "learner",
      address: `a:${id}`,
    }));
  teller.observe();
  assertEquals(textsOf(journal).at(-1), "members");
});

Deno.test("members are asked for only when their configuration is another", () => {
  let asked = 0;
  const sights = sightsOf();
  sights.members = () => {
    asked += 1;
    return [];
  };
  let term = 2;
  sights.leadership = () => ({ ...LED, term });
  const teller = createEventRecorder(new EventJournal(), sights);
  for (; term < 10; term++) teller.observe();
  assertEquals(asked, 1);
});

Deno.test("what is heard of a PostgreSQL is told once, and again when it is another", () => {
  const sights = sightsOf();
  const members = new Map([[2, {} as never]]);
  const state = { ...EMPTY_STATE, members };
  sights.cluster = () => state;
  const journal = new EventJournal();
  const teller = createEventRecorder(journal, sights);
  teller.caughtUp();
  teller.observe();
  const before = journal.last();
  let heard: ObservedPostgres | null = null;
  sights.postgres = () => heard;
  teller.observePostgres();
  heard = { role: "standby", state: "streaming", trouble: null };
  teller.observePostgres();
  teller.observePostgres();
  heard = { ...heard, state: "stopped" };
  teller.observePostgres();
  assertEquals(journal.last() - before, 2);
});
