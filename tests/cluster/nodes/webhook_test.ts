/**
 * Tests webhook notifications by following docs/operate/monitoring.md, from which `docBlock()` reads its scripts.
 *
 * The cluster "shop" has PostgreSQL on three nodes: ash (the first primary), birch and cedar. The steps share it and
 * run in order, and each starts from the state that the previous one has left. They are in the `run…Steps()`
 * functions, which the test at the end of this file calls.
 *
 * @module
 */
import { assert, assertEquals, assertMatch, assertNotMatch } from "@std/assert";
import { join } from "node:path";
import { present } from "../../../base/mod.ts";
import type { WebhookMessage } from "../../../server/health/webhook/state.ts";
import { freePort } from "../../kits/base/ports.ts";
import { docBlock } from "../../kits/docs/mod.ts";
import { type InitMachine, type InitShell, joinTokensIn, openInitShell } from "../../kits/nodes/init_kit.ts";
import { type ManagedProcess, until } from "../../kits/nodes/mod.ts";
import { step } from "../../kits/steps.ts";

/** The part of the webhook's URL that must stay secret. */
const URL_KEY = "hidden-key";

/** A request that the webhook has received. */
interface Delivery {
  readonly headers: Headers;
  readonly body: string;
  readonly message: WebhookMessage;
  /** Whether the webhook has left it without a response. */
  readonly hung: boolean;
}

/** An HTTP server that stands in for a chat service. */
class Webhook implements AsyncDisposable {
  readonly deliveries: Delivery[] = [];
  isHanging = false;
  readonly #closing = Promise.withResolvers<void>();
  readonly #server = Deno.serve(
    { hostname: "127.0.0.1", port: 0, onListen: () => {} },
    (request) => this.#serve(request),
  );
  readonly url = `http://127.0.0.1:${this.#server.addr.port}/hooks/${URL_KEY}`;

  texts(): string[] {
    return this.deliveries.map(({ message }) => message.text);
  }

  /** Waits for a message with a matching text. By default it must have been answered. */
  untilReceived(text: RegExp, { hung = false } = {}): Promise<Delivery> {
    return until(() => {
      const found = this.deliveries.find((delivery) => delivery.hung === hung && text.test(delivery.message.text));
      assert(found, `The webhook has received:\n${this.texts().join("\n")}`);
      return found;
    }, { what: `${text} is sent`, timeoutMs: 120_000 });
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#closing.resolve();
    await this.#server.shutdown();
  }

  async #serve(request: Request): Promise<Response> {
    const headers = new Headers(request.headers);
    const body = await request.text();
    this.deliveries.push({ headers, body, message: JSON.parse(body), hung: this.isHanging });
    if (!this.isHanging) return new Response(null, { status: 200 });
    await this.#closing.promise;
    return new Response(null, { status: 500 });
  }
}

/** A node that is set up with `pgraft init`, as an operator would. */
class Node {
  /** Its pgraft processes so far. The last is the current one. */
  readonly processes: ManagedProcess[] = [];
  readonly #shell: InitShell;
  readonly #machine: InitMachine;
  readonly #name: string;

  /** The directory is not named after the node, so that a path in the output cannot pass for the name. */
  constructor(shell: InitShell, { name, directory }: { name: string; directory: string }) {
    this.#shell = shell;
    this.#machine = shell.machine(directory);
    this.#name = name;
  }

  /** Runs a script with this node's configuration, asserts its success, and returns its output. */
  run(script: string): Promise<string> {
    return this.#shell.run(`export PGRAFT_CONFIG=${this.#machine.config}\n${script}`);
  }

  async init(flags: string): Promise<void> {
    await this.#shell.run(`pgraft init ${flags} ${this.#machine.flags} --node-name ${this.#name}`);
    this.start();
    await this.untilSettled();
  }

  async join(member: Node): Promise<void> {
    const [token] = joinTokensIn(await member.run("pgraft ctl token join"));
    await this.init(`--join ${token}`);
  }

  async untilSettled(): Promise<void> {
    await this.run("pgraft ctl bootstrap run --timeout 120");
  }

  start(): void {
    this.processes.push(this.#shell.serve(this.#machine));
  }

  async kill(): Promise<void> {
    await this.processes.at(-1)?.kill();
  }

  /** Reads the file in which the node keeps its copy of the webhook's settings. */
  async readWebhookFile(): Promise<string> {
    const config = await Deno.readTextFile(this.#machine.config);
    const dataDirectory = present(/^data_dir = (.*)$/m.exec(config)?.[1], "data_dir");
    return await Deno.readTextFile(join(dataDirectory, "webhook.json"));
  }
}

interface Fixture {
  readonly webhook: Webhook;
  readonly ash: Node;
  readonly birch: Node;
  readonly cedar: Node;
}

/** Verifies a signature as the Standard Webhooks specification describes. */
async function isSigned({ headers, body }: Delivery, signingSecret: string): Promise<boolean> {
  const bytes = Uint8Array.fromBase64(signingSecret.slice("whsec_".length));
  const key = await crypto.subtle.importKey("raw", bytes, { name: "HMAC", hash: "SHA-256" }, false, ["verify"]);
  const signed = new TextEncoder().encode(`${headers.get("webhook-id")}.${headers.get("webhook-timestamp")}.${body}`);
  const signature = Uint8Array.fromBase64(headers.get("webhook-signature")?.replace(/^v1,/, "") ?? "");
  return await crypto.subtle.verify("HMAC", key, signature, signed);
}

function assertOmits(text: string, ...secrets: string[]): void {
  for (const secret of secrets) assert(!text.includes(secret), text);
}

/** Sets the webhook, lets cedar join, and returns the secret with which messages are signed. */
async function runSetupSteps(t: Deno.TestContext, { webhook, ash, cedar }: Fixture): Promise<string> {
  await step(t, "a URL with another scheme is refused without being printed", async () => {
    // With the shell's `!`, the script succeeds only if the command fails.
    const output = await ash.run(`! pgraft ctl config webhook set ftp://host/${URL_KEY}`);

    assertMatch(output, /must begin with https/);
    assertOmits(output, URL_KEY);
  });

  await step(t, "an unreachable URL is refused without being printed", async () => {
    const output = await ash.run(`! pgraft ctl config webhook set http://127.0.0.1:${freePort()}/${URL_KEY}`);

    assertMatch(output, /Connection refused.*Nothing was changed/s);
    assertOmits(output, URL_KEY);
  });

  await step(t, "a refused URL is not saved", async () => {
    const output = await ash.run("pgraft ctl config webhook show");

    assertMatch(output, /No webhook is configured/);
    assertOmits(output, URL_KEY);
  });

  const signingSecret = await step(t, "setting a URL prints the signing secret, but not the URL", async () => {
    const script = docBlock("docs/operate/monitoring.md#set", { "https://chat.example.com/hooks/KEY": webhook.url });

    const output = await ash.run(script);

    assertOmits(output, URL_KEY);
    return present(/whsec_\S+/.exec(output)?.[0], "a signing secret");
  });

  await step(t, "a node that joins later can send a test message", async () => {
    await cedar.join(ash);

    const output = await cedar.run(docBlock("docs/operate/monitoring.md#test"));

    await webhook.untilReceived(/^\[shop\] this is a test from cedar/);
    assertOmits(output, URL_KEY, signingSecret);
  });

  return signingSecret;
}

/** Leaves all three nodes running, with another primary than birch. */
async function runOutageSteps(t: Deno.TestContext, { webhook, ash, birch, cedar }: Fixture): Promise<void> {
  const undelivered = await step(t, "a hanging webhook does not delay a switchover", async () => {
    webhook.isHanging = true;

    await ash.run("pgraft ctl switchover birch --yes");

    return await webhook.untilReceived(/birch is the primary after a switchover from ash/, { hung: true });
  });

  await step(t, "the status reports the hanging webhook", async () => {
    await until(async () => assertMatch(await ash.run("pgraft ctl status || true"), /the webhook is failing/), {
      what: "the finding is shown",
      longestPauseMs: 5000,
    });
  });

  await step(t, "a node that starts without a quorum sends its own notification", async () => {
    await Promise.all([ash.kill(), birch.kill(), cedar.kill()]);
    webhook.isHanging = false;

    cedar.start();

    await webhook.untilReceived(/problem: cedar has no Raft leader/);
  });

  await step(t, "the undelivered message is sent again, with the same ID, once there is a quorum", async () => {
    // Ash and cedar are two of three.
    ash.start();

    // This is the message that the webhook left unanswered at the switchover.
    const retried = await webhook.untilReceived(/after a switchover/);

    assertEquals(retried.body, undelivered.body);
    assertEquals(retried.headers.get("webhook-id"), undelivered.message.id);
  });

  await step(t, "the return of the quorum is reported", async () => {
    await webhook.untilReceived(/resolved: cedar has no Raft leader/);
  });

  await step(t, "the node that is still down is reported", async () => {
    await webhook.untilReceived(/pgraft on birch is unreachable\. Check/);
  });

  await step(t, "a failover is reported", async () => {
    // The primary's PostgreSQL has outlived its killed pgraft process.
    await birch.run("pgraft stop --postgres");

    await webhook.untilReceived(/is the primary after a failover from birch/);
  });

  await step(t, "the return of the node is reported", async () => {
    birch.start();

    await webhook.untilReceived(/resolved: pgraft on birch is unreachable/);
  });
}

/** Removes birch. */
async function runNamingSteps(t: Deno.TestContext, { webhook, ash, cedar }: Fixture): Promise<void> {
  const numberedNode = /nodes? \d/i;

  await step(t, "ctl uses node names, even for a removed node", async () => {
    await ash.untilSettled();

    const output = await ash.run(
      "pgraft ctl node remove birch --yes; pgraft ctl failover status; pgraft ctl history --wide",
    );

    assertMatch(output, /birch was removed from the cluster.*cedar.*switchover +ash +birch/s);
    assertNotMatch(output, numberedNode);
  });

  await step(t, "no message has named a node by its number", () => {
    for (const text of webhook.texts()) assertNotMatch(text, numberedNode);
  });

  await step(t, "the log names the Raft leader", () => {
    assertMatch(cedar.processes.at(-1)?.output() ?? "", /code=raft_role_changed .*leader=(ash|cedar) /);
  });
}

Deno.test("the webhook behaves as docs/operate/monitoring.md describes", async (t) => {
  await using webhook = new Webhook();
  await using shell = await openInitShell();
  const ash = new Node(shell, { name: "ash", directory: "one" });
  const birch = new Node(shell, { name: "birch", directory: "two" });
  const cedar = new Node(shell, { name: "cedar", directory: "three" });
  const fixture = { webhook, ash, birch, cedar };
  await ash.init("--cluster-name shop");
  await birch.join(ash);

  const signingSecret = await runSetupSteps(t, fixture);
  await runOutageSteps(t, fixture);
  await runNamingSteps(t, fixture);

  await step(t, "every request was signed", async () => {
    for (const delivery of webhook.deliveries) assert(await isSigned(delivery, signingSecret), delivery.body);
  });

  await step(t, "no node has logged the URL or the signing secret", () => {
    const processes = [ash, birch, cedar].flatMap((node) => node.processes);

    for (const { output } of processes) assertOmits(output(), URL_KEY, signingSecret);
  });

  await step(t, "turning the webhook off deletes the URL from another node's disk", async () => {
    await ash.run(docBlock("docs/operate/monitoring.md#off"));

    await until(async () => assertOmits(await cedar.readWebhookFile(), URL_KEY), { what: "the URL is forgotten" });
  });
});
