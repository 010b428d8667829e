// Tests the webhook's notifications and outbox. `findingNotifications()` takes the findings already announced, those to
// announce now, and other current ones that may hide them.

import { assert, assertEquals } from "@std/assert";
import type { HistoryRecord } from "../../../pg/cluster/mod.ts";
import { FACTS_MS, type FactsChange, factsWith, measuredWith } from "../../../tests/kits/server/facts_kit.ts";
import { wordingOf } from "../../../tests/wording/mod.ts";
import { configureLogging } from "../../platform/observe/logging.ts";
import type { FindingCode } from "../../status/finding_schemas.ts";
import { Findings } from "../findings/findings.ts";
import { webhookBody } from "./delivery.ts";
import { findingNotifications, findingsToAnnounce, primaryChangeNotifications } from "./notifications.ts";
import {
  type AnnouncedFinding,
  applyToWebhook,
  MAX_WAITING_MESSAGES,
  NO_WEBHOOK,
  type WebhookMessage,
} from "./state.ts";
import { readLocalState } from "./webhook.ts";

const assertWording = wordingOf(import.meta.url);

const TARGET = { url: "https://chat.example.com/hooks/KEY", secret: "whsec_a2V5" };
const CONFIGURED = applyToWebhook(NO_WEBHOOK, { type: "set", target: TARGET, epoch: 3 });

function finding(
  code: FindingCode,
  severity: AnnouncedFinding["severity"] = "problem",
  member = "n2",
): AnnouncedFinding {
  return { code, severity, member, title: code, text: "", command: "" };
}

function began(id: string, text = ""): WebhookMessage {
  return {
    id,
    timestamp: "",
    cluster: "shop",
    event: "finding.began",
    severity: "problem",
    text,
    finding: finding("disk"),
  };
}

Deno.test("a finding is announced when it begins, changes its severity, or is known to have ended", () => {
  const [low, full, unreachable] = [finding("disk", "warning"), finding("disk"), finding("node_unreachable")];
  const cases: [
    open: AnnouncedFinding[],
    present: AnnouncedFinding[],
    others: AnnouncedFinding[],
    notification: string[],
  ][] = [
    [[], [low], [], ["began disk n2"]],
    [[low], [low], [], []],
    [[low], [full], [], ["began disk n2"]],
    [[full], [low], [], ["began disk n2"]],
    [[full], [full, low], [], []],
    [[full], [], [], ["ended disk n2"]],
    [[full], [], [full], []],
    [[full], [unreachable], [], ["began node_unreachable n2"]],
    [[full], [], [finding("node_unreachable", "problem", "n3")], ["ended disk n2"]],
  ];

  for (const [open, present, others, notification] of cases) {
    assertEquals([...findingNotifications(open, present, others).keys()], notification);
  }
});

Deno.test("a finding is announced at every change of its severity", () => {
  let state = CONFIGURED;
  for (const severity of ["problem", "warning", "problem"] as const) {
    for (const notification of findingNotifications(state.open, [finding("disk", severity)], []).values()) {
      state = applyToWebhook(state, { type: "add", count: state.count, message: { ...began(""), ...notification } });
    }
  }

  assertEquals(state.waiting.map(({ severity }) => severity), ["problem", "warning", "problem"]);
});

Deno.test("a finding is not resolved while a worse one replaces or hides it", () => {
  const wraparound = { ...finding("wraparound"), subject: "primary" };
  const ofCluster = (code: FindingCode): AnnouncedFinding => ({ ...finding(code), member: null });
  const cases: [announcedBefore: AnnouncedFinding, now: AnnouncedFinding, isOver: boolean][] = [
    [finding("certificate"), finding("certificate_expiry"), false],
    [finding("certificate"), finding("certificate_expiry", "problem", "n3"), true],
    [finding("lag"), finding("server"), false],
    [finding("wraparound"), finding("server"), false],
    [wraparound, { ...wraparound, member: "n3" }, false],
    [wraparound, { ...wraparound, member: "n3", title: "reworded" }, false],
    [finding("disk"), finding("disk", "problem", "n3"), true],
    [finding("node_unreachable"), finding("server"), true],
    [finding("disk"), finding("server"), true],
    [finding("node_unreachable"), ofCluster("not_writable"), true],
    [ofCluster("one_zone"), ofCluster("not_writable"), false],
    [ofCluster("no_candidate"), ofCluster("degraded"), false],
    [ofCluster("standalone_router_failing"), ofCluster("standalone_router_lost"), false],
    [ofCluster("backup_behind"), ofCluster("backup_upload"), false],
    [ofCluster("backup_upload"), ofCluster("backup_key"), true],
  ];
  const wrong = cases.filter(([announcedBefore, now, isOver]) =>
    findingNotifications([announcedBefore], [], [now]).size !== Number(isOver)
  );

  assertEquals(wrong.map(([announcedBefore, now]) => `${announcedBefore.code}, then ${now.code}`), []);
});

Deno.test("a finding continues on another node only if it has the same subject", () => {
  const onPrimary = (id: number, change: FactsChange): AnnouncedFinding[] => {
    const primary = { id, epoch: 1, timeline: 1, lsn: "0/1" };
    return findingsToAnnounce(
      new Findings().of(factsWith({ cluster: { primary }, each: { [id]: measuredWith(change) } })),
    );
  };
  const certificate = (server: "api", hours: number): FactsChange => ({
    measured: { certificates: [{ server, path: "", expiresAtMs: FACTS_MS + hours * 3_600_000 }] },
  });
  const subscription = (name: string): FactsChange => ({
    measured: { failingSubscriptions: [{ id: 1, name, database: "shop", isReceiving: false, errors: 1 }] },
  });
  const hiddenFrom = (role: string): FactsChange => ({ server: { hiddenWarnings: [{ role, database: null }] } });
  const primaryFaults = { server: { oldestXidAge: 2e9, isArchiveFailing: true } };

  const cases: [before: FactsChange, after: FactsChange, ended: string[]][] = [
    [certificate("api", 100), certificate("api", 100), ["ended certificate n1"]],
    [subscription("a"), subscription("a"), []],
    [subscription("a"), subscription("b"), ["ended subscription n1"]],
    [hiddenFrom("a"), hiddenFrom("a"), []],
    [hiddenFrom("a"), hiddenFrom("b"), ["ended hidden_warnings n1"]],
    [primaryFaults, primaryFaults, []],
  ];

  for (const [before, after, ended] of cases) {
    const announced = onPrimary(1, before);
    assert(announced.length > 0);
    assertEquals([...findingNotifications(announced, [], onPrimary(2, after)).keys()], ended);
  }
});

Deno.test("the routers of each token are announced and resolved separately", () => {
  const failing = (token: string): AnnouncedFinding => ({
    ...finding("standalone_router_failing", "warning"),
    member: null,
    subject: token,
  });
  const [staging, shop] = [failing("staging"), failing("shop")];

  const afterSecondFails = findingNotifications([staging], [staging, shop], []);
  const afterFirstRecovers = findingNotifications([staging, shop], [shop], []);

  assertEquals([...afterSecondFails.keys()], ["began standalone_router_failing shop"]);
  assertEquals([...afterFirstRecovers.keys()], ["ended standalone_router_failing staging"]);
});

Deno.test("a finding that expires after a day is not announced as resolved", async (t) => {
  const [notification] = findingNotifications([finding("no_redundancy")], [], []).values();
  await assertWording(t, notification?.text);
});

Deno.test("the possible loss of a forced failover that never opened is announced with the next primary", async (t) => {
  const record = (epoch: number, fields: Partial<HistoryRecord> = {}): HistoryRecord =>
    ({
      epoch,
      kind: "failover",
      from: 1,
      to: 2,
      detail: { kind: "stopped" },
      possibleLoss: null,
      openedAtMs: epoch,
      ...fields,
    }) as HistoryRecord;
  const history = [record(1), record(2, { possibleLoss: { kind: "forced" }, openedAtMs: null }), record(3), record(4)];
  const announcedBefore = primaryChangeNotifications(history, 1, String);

  assertEquals(announcedBefore.map(({ notification, atMs }) => [atMs, notification.severity]), [[3, "problem"], [
    4,
    "warning",
  ]]);
  await assertWording(t, announcedBefore.map(({ notification }) => notification.text));
});

Deno.test("the outbox refuses a former leader's message, is bounded, and moves to a new URL", () => {
  let state = CONFIGURED;
  for (let count = 0; count <= MAX_WAITING_MESSAGES; count++) {
    state = applyToWebhook(state, { type: "add", count, message: began(`${count}`) });
  }

  assertEquals([state.waiting.length, state.dropped, state.open.length], [MAX_WAITING_MESSAGES, 1, 1]);
  assertEquals(applyToWebhook(state, { type: "add", count: 7, message: began("late") }), state);

  const failed = applyToWebhook(state, { type: "tried", id: "1", failure: "no" });
  assertEquals(failed, { ...state, failure: "no" });
  assertEquals(applyToWebhook(failed, { type: "set", target: TARGET, epoch: 9 }), state);
  assertEquals(applyToWebhook(failed, { type: "tried", id: "1", failure: null }).waiting[0]?.id, "2");
  assertEquals(applyToWebhook(failed, { type: "set", target: null, epoch: 9 }).waiting, []);
});

Deno.test("webhookBody() escapes mentions, fits Discord's limit, and adds a card only for Teams", () => {
  const message = began("1", `<!channel> @everyone ${"x".repeat(3000)}`);
  const { text, content, type } = JSON.parse(webhookBody(message, "chat.example.com"));

  assert(text === content && text.length <= 2000 && !/[<@]/.test(text) && type === undefined);

  const { attachments } = JSON.parse(webhookBody(message, "a.westus.logic.azure.com"));
  assertEquals(attachments[0].content.body[0].text, text);
});

Deno.test("a damaged outbox file is ignored, and the log quotes none of it", async () => {
  let log = "";
  const writeSync = (bytes: Uint8Array): number => {
    log += new TextDecoder().decode(bytes);
    return bytes.length;
  };
  const output = { writeSync, write: (bytes: Uint8Array) => Promise.resolve(writeSync(bytes)) };
  const path = await Deno.makeTempFile();
  const logging = configureLogging({ level: "debug", format: "text", node: { id: 1, name: "n1" }, output });
  try {
    await Deno.writeTextFile(path, '{"target":{"secret":"whsec_0123456789a2V5","url":?a2V5"}}');
    assertEquals(await readLocalState(path), NO_WEBHOOK);
  } finally {
    await logging.dispose();
    await Deno.remove(path);
  }

  assert(log !== "" && !log.includes("a2V5"), log);
});
