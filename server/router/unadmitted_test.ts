/**
 * A standalone router runs on an application's host. No client can log in through it unless pg_hba.conf admits its
 * address. A node learns that address from the router's polls of its API, provided that they take the same path as
 * connections to PostgreSQL.
 *
 * @module
 */
import { assertEquals } from "@std/assert";
import { parseHba } from "../../pg/protocol/mod.ts";
import { admitsAnyHost } from "../postgres/unsafe_hba.ts";
import { StandaloneAddresses } from "./unadmitted.ts";

const ROUTER_ADDRESS = "10.1.0.5";
const ROUTER_TOKEN = "web";
const POSTGRES_HOST = "db1";
const HAS_TLS = true;

const ADMITTING = [
  { name: "a rule for its network", rules: ["hostssl shop shop 10.1.0.0/16 scram-sha-256"] },
  // Only PostgreSQL can resolve the next three, so they count as a match.
  { name: "a rule with a host name", rules: ["host all all app.example.com scram-sha-256"] },
  { name: "a rule for samehost", rules: ["host all all samehost scram-sha-256"] },
  { name: "a rule for samenet", rules: ["host all all samenet scram-sha-256"] },
  { name: "a rule after the rejection of one user", rules: ["host all bob all reject", "host all all all md5"] },
];

for (const { name, rules } of ADMITTING) {
  Deno.test(`a router is admitted by ${name}`, () => {
    const hba = parseHba(rules.join("\n"));

    assertEquals(admitsAnyHost(hba, [ROUTER_ADDRESS], HAS_TLS), true);
  });
}

const NOT_ADMITTING = [
  { name: "an empty pg_hba.conf", rules: [] },
  { name: "a rule for another network", rules: ["host all all 10.0.0.0/24 scram-sha-256"] },
  { name: "a rule for replication", rules: ["host replication all all scram-sha-256"] },
  { name: "a rule for the Unix socket", rules: ["local all all peer"] },
  {
    name: "a rule after the rejection of its network",
    rules: ["host all all 10.1.0.0/16 reject", "host all all all md5"],
  },
];

for (const { name, rules } of NOT_ADMITTING) {
  Deno.test(`a router is not admitted by ${name}`, () => {
    const hba = parseHba(rules.join("\n"));

    assertEquals(admitsAnyHost(hba, [ROUTER_ADDRESS], HAS_TLS), false);
  });
}

/** The addresses that a node learns from one poll. `sentTo` is undefined if the router may have used a proxy. */
function addressesAfterPoll({ from, sentTo }: { from: string; sentTo: string | undefined }): string[] {
  const addresses = new StandaloneAddresses(POSTGRES_HOST, { nowMs: () => 0 });
  addresses.record(ROUTER_TOKEN, from, sentTo);
  return addresses.list().map(({ address }) => address);
}

Deno.test("a poll to PostgreSQL's host reveals a router's address", () => {
  const addresses = addressesAfterPoll({ from: ROUTER_ADDRESS, sentTo: POSTGRES_HOST });

  assertEquals(addresses, [ROUTER_ADDRESS]);
});

Deno.test("a poll to a dual-stack socket reveals a router's IPv4 address", () => {
  const addresses = addressesAfterPoll({ from: `::ffff:${ROUTER_ADDRESS}`, sentTo: POSTGRES_HOST });

  assertEquals(addresses, [ROUTER_ADDRESS]);
});

const INDIRECT_POLLS = [
  { through: "loopback", from: "127.0.0.1", sentTo: "127.0.0.1" },
  { through: "a load balancer", from: "10.0.0.100", sentTo: "api.example.com" },
  { through: "a proxy on the node's host", from: "127.0.0.1", sentTo: POSTGRES_HOST },
  { through: "the proxy in the router's environment", from: "10.0.0.200", sentTo: undefined },
];

for (const { through, ...poll } of INDIRECT_POLLS) {
  Deno.test(`a poll through ${through} does not reveal a router's address`, () => {
    assertEquals(addressesAfterPoll(poll), []);
  });
}

Deno.test("the address of a router that has not polled for a minute is forgotten", () => {
  let nowMs = 0;
  const addresses = new StandaloneAddresses(POSTGRES_HOST, { nowMs: () => nowMs });
  addresses.record(ROUTER_TOKEN, ROUTER_ADDRESS, POSTGRES_HOST);

  nowMs = 60_000;

  assertEquals(addresses.list(), []);
});
