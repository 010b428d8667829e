// Tests the notifications to systemd (sd_notify), with a fake socket and a manual clock.
import { assert, assertEquals } from "@std/assert";
import { type ManualClock, manualClock } from "../../tests/kits/raft/http/clock_kit.ts";
import type { Environment } from "./config/sources.ts";
import { type ServiceNotifier, startServiceNotifier } from "./service_notifier.ts";

interface NotifierFixture {
  readonly notifier: ServiceNotifier;
  readonly clock: ManualClock;
  readonly systemd: { readonly received: string[]; isBusy: boolean };
}

const OWN_PID = 7;
/** How often the notifier sends what systemd does not have yet. */
const INTERVAL_MS = 1000;

/** Starts a notifier. While `systemd.isBusy` is set, sending fails. */
function startNotifier(env: Environment = {}): NotifierFixture {
  const clock = manualClock();
  const systemd: NotifierFixture["systemd"] = { received: [], isBusy: false };
  const notifier = startServiceNotifier({
    env: { NOTIFY_SOCKET: "/notify", ...env },
    pid: OWN_PID,
    clock,
    open: () => ({
      send: (message) => {
        if (systemd.isBusy) return false;
        systemd.received.push(message);
        return true;
      },
      [Symbol.dispose]: () => {},
    }),
  });
  assert(notifier !== null);
  return { notifier, clock, systemd };
}

Deno.test("the notifier sends each message only once", () => {
  const { notifier, clock, systemd } = startNotifier();
  let status = "Standby";

  // Until ready(), the status is "Starting". Each status lasts for several intervals, in which it could be repeated.
  clock.pass(2 * INTERVAL_MS);
  notifier.ready(() => status);
  status = "Primary";
  clock.pass(3 * INTERVAL_MS);

  assertEquals(systemd.received, ["STATUS=Starting", "STATUS=Standby", "READY=1", "STATUS=Primary"]);
});

Deno.test("the notifier retries a message that could not be sent", () => {
  const { notifier, clock, systemd } = startNotifier();
  systemd.isBusy = true;
  notifier.ready(() => "Standby");

  systemd.isBusy = false;
  clock.pass(INTERVAL_MS);

  assertEquals(systemd.received, ["STATUS=Standby", "READY=1"]);
});

Deno.test("the notifier retries a file descriptor before it sends READY=1", () => {
  const { notifier, clock, systemd } = startNotifier();
  const fd = 3;
  systemd.isBusy = true;
  notifier.storeDescriptor(fd);
  notifier.ready(() => "Listening");

  systemd.isBusy = false;
  clock.pass(2 * INTERVAL_MS);

  assertEquals(systemd.received, ["FDSTORE=1", "STATUS=Listening", "READY=1"]);
});

Deno.test("a newline in a status cannot inject another assignment", () => {
  const { notifier, systemd } = startNotifier();

  notifier.show("A peer says\nMAINPID=1");

  assertEquals(systemd.received, ["STATUS=A peer says MAINPID=1"]);
});

const WATCHDOG_TIMEOUT_MS = 2000;
const WATCHDOG = { WATCHDOG_USEC: String(WATCHDOG_TIMEOUT_MS * 1000) };

function countPings(received: readonly string[]): number {
  return received.filter((message) => message === "WATCHDOG=1").length;
}

const WATCHDOG_CASES: { name: string; env: Environment; pings: number }[] = [
  { name: "pings a watchdog four times per timeout", env: WATCHDOG, pings: 4 },
  { name: "pings a watchdog that names its process", env: { ...WATCHDOG, WATCHDOG_PID: `${OWN_PID}` }, pings: 4 },
  { name: "does not ping another process's watchdog", env: { ...WATCHDOG, WATCHDOG_PID: `${OWN_PID + 1}` }, pings: 0 },
  { name: "does not ping without a watchdog", env: {}, pings: 0 },
  { name: "does not ping a watchdog whose timeout is 0", env: { WATCHDOG_USEC: "0" }, pings: 0 },
];

for (const { name, env, pings } of WATCHDOG_CASES) {
  Deno.test(`the notifier ${name}`, () => {
    const { clock, systemd } = startNotifier(env);

    clock.pass(WATCHDOG_TIMEOUT_MS);

    assertEquals(countPings(systemd.received), pings);
  });
}

Deno.test("the notifier stops pinging once it is disposed of", () => {
  const { notifier, clock, systemd } = startNotifier(WATCHDOG);
  clock.pass(WATCHDOG_TIMEOUT_MS);
  const pingsBefore = countPings(systemd.received);

  notifier[Symbol.dispose]();
  clock.pass(WATCHDOG_TIMEOUT_MS);

  assertEquals(countPings(systemd.received), pingsBefore);
});
