// Tests what the webhook is told. A finding is something that an operator should know about the cluster's health. It is
// announced when it begins and when it ends. Messages wait in a replicated outbox until they are delivered.

import { assert, assertEquals, assertMatch, assertNotEquals, assertNotMatch } from "@std/assert";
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

/** Compares the exact wording of a text with its snapshot in tests/wording/snapshots. */
const assertWording = wordingOf(import.meta.url);

const TARGET = { url: "https://chat.example.com/hooks/KEY", secret: "whsec_a2V5" };
/** `epoch` counts the changes of primary. Its value is arbitrary in these tests. */
const EMPTY_OUTBOX = applyToWebhook(NO_WEBHOOK, { type: "set", target: TARGET, epoch: 3 });

/** By default, a problem of the node n2. */
function finding(code: FindingCode, fields: Partial<AnnouncedFinding> = {}): AnnouncedFinding {
  return { code, severity: "problem", member: "n2", title: code, text: "", command: "", ...fields };
}

function clusterFinding(code: FindingCode, fields: Partial<AnnouncedFinding> = {}): AnnouncedFinding {
  return finding(code, { member: null, ...fields });
}

const LOW_DISK = finding("disk", { severity: "warning" });
const FULL_DISK = finding("disk");

/** A message which says that a disk is full. */
function message(fields: Partial<WebhookMessage> = {}): WebhookMessage {
  return {
    id: "",
    timestamp: "",
    cluster: "shop",
    event: "finding.began",
    severity: "problem",
    text: "",
    finding: FULL_DISK,
    ...fields,
  } as WebhookMessage;
}

interface Situation {
  /** The findings whose beginning was announced earlier. */
  readonly announced?: AnnouncedFinding[];
  readonly current?: AnnouncedFinding[];
  /** What else is present, but is not announced itself, such as the consequences of a finding. */
  readonly symptoms?: AnnouncedFinding[];
}

/** The keys from `findingNotifications()`: "began" or "ended", the finding's code, and whom it concerns. */
function due({ announced = [], current = [], symptoms = [] }: Situation): string[] {
  return [...findingNotifications(announced, current, symptoms).keys()];
}

Deno.test("a new finding is announced", () => {
  assertEquals(due({ current: [LOW_DISK] }), ["began disk n2"]);
});

Deno.test("a finding that persists is not announced again", () => {
  assertEquals(due({ announced: [LOW_DISK], current: [LOW_DISK] }), []);
});

Deno.test("a finding is announced again if its severity changes", () => {
  assertEquals(due({ announced: [LOW_DISK], current: [FULL_DISK] }), ["began disk n2"]);
  assertEquals(due({ announced: [FULL_DISK], current: [LOW_DISK] }), ["began disk n2"]);
});

Deno.test("a finding is announced again if it returns to an earlier severity", () => {
  let outbox = EMPTY_OUTBOX;

  for (const current of [FULL_DISK, LOW_DISK, FULL_DISK]) {
    // `open` has the findings that were announced and have not ended, and `count` counts all messages so far.
    for (const notification of findingNotifications(outbox.open, [current], []).values()) {
      outbox = applyToWebhook(outbox, { type: "add", count: outbox.count, message: message(notification) });
    }
  }

  assertEquals(outbox.waiting.map(({ severity }) => severity), ["problem", "warning", "problem"]);
});

Deno.test("only the worst of a node's findings with one code counts", () => {
  assertEquals(due({ announced: [FULL_DISK], current: [FULL_DISK, LOW_DISK] }), []);
});

Deno.test("a finding that has disappeared ends", () => {
  assertEquals(due({ announced: [FULL_DISK] }), ["ended disk n2"]);
});

Deno.test("a finding does not end while it remains as a symptom", () => {
  assertEquals(due({ announced: [FULL_DISK], symptoms: [FULL_DISK] }), []);
});

Deno.test("a finding does not end while its node is unreachable", () => {
  // Nobody can tell whether the disk is still full.
  assertEquals(due({ announced: [FULL_DISK], current: [finding("node_unreachable")] }), ["began node_unreachable n2"]);
});

Deno.test("a finding ends whatever another node has", () => {
  const onN3 = (code: FindingCode): AnnouncedFinding[] => [finding(code, { member: "n3" })];

  assertEquals(due({ announced: [FULL_DISK], symptoms: onN3("node_unreachable") }), ["ended disk n2"]);
  assertEquals(due({ announced: [FULL_DISK], symptoms: onN3("disk") }), ["ended disk n2"]);
  assertEquals(due({ announced: [finding("certificate")], symptoms: onN3("certificate_expiry") }), [
    "ended certificate n2",
  ]);
});

/** Whether an announced finding that has disappeared ends while `symptom` is present. */
function endsDespite(announced: AnnouncedFinding, symptom: AnnouncedFinding): boolean {
  return due({ announced: [announced], symptoms: [symptom] }).length === 1;
}

Deno.test("a finding does not end while a worse form of it is present", () => {
  assert(!endsDespite(finding("certificate"), finding("certificate_expiry")));
  assert(!endsDespite(clusterFinding("no_candidate"), clusterFinding("degraded")));
  assert(!endsDespite(clusterFinding("standalone_router_failing"), clusterFinding("standalone_router_lost")));
  assert(!endsDespite(clusterFinding("backup_behind"), clusterFinding("backup_upload")));
});

Deno.test("a finding ends while an unrelated one is present", () => {
  assert(endsDespite(clusterFinding("backup_upload"), clusterFinding("backup_key")));
});

Deno.test("a finding does not end while the outage of PostgreSQL hides it", () => {
  // "server" means that PostgreSQL on the node is not working, and "not_writable" that the cluster takes no writes.
  assert(!endsDespite(finding("lag"), finding("server")));
  assert(!endsDespite(finding("wraparound"), finding("server")));
  assert(!endsDespite(clusterFinding("one_zone"), clusterFinding("not_writable")));
});

Deno.test("a finding that is detected without PostgreSQL ends during its outage", () => {
  assert(endsDespite(finding("node_unreachable"), finding("server")));
  assert(endsDespite(finding("disk"), finding("server")));
  assert(endsDespite(finding("node_unreachable"), clusterFinding("not_writable")));
});

Deno.test("a finding does not end while another node has it with the same subject", () => {
  // A finding's `subject` identifies what it is about, where that is not the node itself.
  const onN2 = finding("wraparound", { subject: "primary" });

  assert(!endsDespite(onN2, { ...onN2, member: "n3" }));
  assert(!endsDespite(onN2, { ...onN2, member: "n3", title: "reworded" }));
});

/** The notifications that are due if the primary n1 had the fault `before`, and its successor n2 has `after`. */
function dueAfterFailover(before: FactsChange, after: FactsChange): string[] {
  const findingsOnPrimary = (id: number, fault: FactsChange): AnnouncedFinding[] => {
    const primary = { id, epoch: 1, timeline: 1, lsn: "0/1" };
    const facts = factsWith({ cluster: { primary }, each: { [id]: measuredWith(fault) } });
    return findingsToAnnounce(new Findings().of(facts));
  };
  const announced = findingsOnPrimary(1, before);
  assertNotEquals(announced, []);
  return due({ announced, symptoms: findingsOnPrimary(2, after) });
}

function failingSubscription(name: string): FactsChange {
  return { measured: { failingSubscriptions: [{ id: 1, name, database: "shop", isReceiving: false, errors: 1 }] } };
}

function warningsHiddenFrom(role: string): FactsChange {
  return { server: { hiddenWarnings: [{ role, database: null }] } };
}

Deno.test("a finding about the database continues on the new primary", () => {
  const wraparoundAndArchiving = { server: { oldestXidAge: 2e9, isArchiveFailing: true } };

  assertEquals(dueAfterFailover(wraparoundAndArchiving, wraparoundAndArchiving), []);
  assertEquals(dueAfterFailover(failingSubscription("a"), failingSubscription("a")), []);
  assertEquals(dueAfterFailover(warningsHiddenFrom("a"), warningsHiddenFrom("a")), []);
});

Deno.test("a finding ends if the new primary has it for another subscription or role", () => {
  assertEquals(dueAfterFailover(failingSubscription("a"), failingSubscription("b")), ["ended subscription n1"]);
  assertEquals(dueAfterFailover(warningsHiddenFrom("a"), warningsHiddenFrom("b")), ["ended hidden_warnings n1"]);
});

Deno.test("a finding about a node's own certificate does not continue on the new primary", () => {
  // In 100 hours, which is within the two weeks that raise a warning.
  const expiresAtMs = FACTS_MS + 100 * 3_600_000;
  const expiring: FactsChange = { measured: { certificates: [{ server: "api", path: "", expiresAtMs }] } };

  assertEquals(dueAfterFailover(expiring, expiring), ["ended certificate n1"]);
});

Deno.test("the failing routers of each token are a finding of their own", () => {
  const staging = clusterFinding("standalone_router_failing", { severity: "warning", subject: "staging" });
  const shop = { ...staging, subject: "shop" };

  assertEquals(due({ announced: [staging], current: [staging, shop] }), ["began standalone_router_failing shop"]);
  assertEquals(due({ announced: [staging, shop], current: [shop] }), ["ended standalone_router_failing staging"]);
});

Deno.test("a finding that merely expires after a day is not called resolved", async (t) => {
  // This finding is shown for a day, whether or not its cause is resolved.
  const announced = [finding("no_redundancy")];

  const [notification] = findingNotifications(announced, [], []).values();

  assertMatch(notification?.text ?? "", /^no longer reported: /);
  await assertWording(t, notification?.text);
});

/** The failover that began an epoch. Its primary accepted clients at `openedAtMs`, or never if that is null. */
function failover(fields: Pick<HistoryRecord, "epoch" | "openedAtMs"> & Partial<HistoryRecord>): HistoryRecord {
  return {
    kind: "failover",
    from: 1,
    to: 2,
    detail: { kind: "stopped" },
    possibleLoss: null,
    ...fields,
  } as HistoryRecord;
}

Deno.test("the possible loss of an unfinished forced failover is announced with the next primary", async (t) => {
  const history = [
    failover({ epoch: 1, openedAtMs: 100 }),
    failover({ epoch: 2, openedAtMs: null, possibleLoss: { kind: "forced" } }),
    failover({ epoch: 3, openedAtMs: 300 }),
    failover({ epoch: 4, openedAtMs: 400 }),
  ];
  const lastAnnouncedEpoch = 1;
  const nameOfNode = String;

  const changes = primaryChangeNotifications(history, lastAnnouncedEpoch, nameOfNode);

  assertEquals(changes.map(({ atMs, notification }) => ({ atMs, severity: notification.severity })), [
    { atMs: 300, severity: "problem" },
    { atMs: 400, severity: "warning" },
  ]);
  assertMatch(changes[0]?.notification.text ?? "", /Commits may be missing, because the failover was forced/);
  assertMatch(changes[1]?.notification.text ?? "", /No acknowledged commit was lost/);
  await assertWording(t, changes.map(({ notification }) => notification.text));
});

/** An outbox that was given one message too many, all about one finding. It has dropped "0", so "1" is the oldest. */
function overfilledOutbox(): typeof EMPTY_OUTBOX {
  let outbox = EMPTY_OUTBOX;
  for (let count = 0; count <= MAX_WAITING_MESSAGES; count++) {
    outbox = applyToWebhook(outbox, { type: "add", count, message: message({ id: String(count) }) });
  }
  return outbox;
}

/** That outbox, after the delivery of its oldest message has failed. */
function failingOutbox(): typeof EMPTY_OUTBOX {
  return applyToWebhook(overfilledOutbox(), { type: "tried", id: "1", failure: "refused" });
}

Deno.test("a full outbox drops a message", () => {
  const outbox = overfilledOutbox();

  assertEquals(outbox.waiting.length, MAX_WAITING_MESSAGES);
  assertEquals(outbox.dropped, 1);
});

Deno.test("the outbox remembers a finding once, however often it was announced", () => {
  assertEquals(overfilledOutbox().open.length, 1);
});

Deno.test("the outbox ignores a message from a former leader, whose count is outdated", () => {
  const before = overfilledOutbox();

  // A message carries the number of earlier messages that its sender knows of. The true number is above 100.
  const after = applyToWebhook(before, { type: "add", count: 7, message: message({ id: "late" }) });

  assertEquals(after, before);
});

Deno.test("the outbox keeps a message whose delivery has failed", () => {
  assertEquals(failingOutbox(), { ...overfilledOutbox(), failure: "refused" });
});

Deno.test("the outbox moves on to the next message after a delivery", () => {
  const outbox = applyToWebhook(failingOutbox(), { type: "tried", id: "1", failure: null });

  assertEquals(outbox.waiting[0]?.id, "2");
});

Deno.test("setting the webhook again clears only the failure", () => {
  const outbox = applyToWebhook(failingOutbox(), { type: "set", target: TARGET, epoch: 9 });

  assertEquals(outbox, overfilledOutbox());
});

Deno.test("removing the webhook empties the outbox", () => {
  const outbox = applyToWebhook(failingOutbox(), { type: "set", target: null, epoch: 9 });

  assertEquals(outbox.waiting, []);
});

const CHAT_HOST = "chat.example.com";
const TEAMS_HOST = "a.westus.logic.azure.com";
const LONG_MESSAGE_WITH_MENTIONS = message({ text: `<!channel> @everyone ${"x".repeat(3000)}` });

Deno.test("webhookBody() has the text both in Slack's field and in Discord's", () => {
  const body = JSON.parse(webhookBody(LONG_MESSAGE_WITH_MENTIONS, CHAT_HOST));

  // Discord reads `content`, and Slack reads `text`.
  assertEquals(body.content, body.text);
});

Deno.test("webhookBody() escapes mentions", () => {
  const body = JSON.parse(webhookBody(LONG_MESSAGE_WITH_MENTIONS, CHAT_HOST));

  assertNotMatch(body.text, /[<@]/);
});

Deno.test("webhookBody() cuts the text to Discord's limit of 2000 characters", () => {
  const body = JSON.parse(webhookBody(LONG_MESSAGE_WITH_MENTIONS, CHAT_HOST));

  assert(body.text.length <= 2000);
});

Deno.test("webhookBody() wraps the text in a card only for Microsoft Teams", () => {
  const forChat = JSON.parse(webhookBody(LONG_MESSAGE_WITH_MENTIONS, CHAT_HOST));
  const forTeams = JSON.parse(webhookBody(LONG_MESSAGE_WITH_MENTIONS, TEAMS_HOST));

  assertEquals(forChat.type, undefined);
  assertEquals(forTeams.attachments[0].content.body[0].text, forChat.text);
});

/** Reads a node's own outbox from a file with this text. Also returns what was logged meanwhile. */
async function readOutboxFile(text: string): Promise<{ outbox: unknown; log: string }> {
  let log = "";
  const writeSync = (bytes: Uint8Array): number => {
    log += new TextDecoder().decode(bytes);
    return bytes.length;
  };
  const output = { writeSync, write: (bytes: Uint8Array) => Promise.resolve(writeSync(bytes)) };
  const path = await Deno.makeTempFile();
  const logging = configureLogging({ level: "debug", format: "text", node: { id: 1, name: "n1" }, output });
  let outbox;
  try {
    await Deno.writeTextFile(path, text);
    outbox = await readLocalState(path);
  } finally {
    await logging.dispose();
    await Deno.remove(path);
  }
  return { outbox, log };
}

/** The error of `JSON.parse()` would quote the text around the question mark. */
const DAMAGED_OUTBOX = '{"target":{"secret":"whsec_0123456789a2V5","url":?a2V5"}}';

Deno.test("a damaged outbox file is ignored", async () => {
  const { outbox } = await readOutboxFile(DAMAGED_OUTBOX);

  assertEquals(outbox, NO_WEBHOOK);
});

Deno.test("a damaged outbox file is logged without its content", async () => {
  const { log } = await readOutboxFile(DAMAGED_OUTBOX);

  assertNotEquals(log, "");
  // That is the end of the secret.
  assertNotMatch(log, /a2V5/);
});
