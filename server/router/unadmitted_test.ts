// Tests the detection of standalone routers whose address no rule of pg_hba.conf admits.
import { assertEquals } from "@std/assert";
import { parseHba } from "../../pg/protocol/mod.ts";
import { admitsAnyHost } from "../postgres/unsafe_hba.ts";
import { StandaloneAddresses } from "./unadmitted.ts";

const ROUTER = "10.1.0.5";

const RULES: readonly (readonly [name: string, rules: readonly string[], isAdmitted: boolean])[] = [
  ["a rule for its network", ["hostssl shop shop 10.1.0.0/16 scram-sha-256"], true],
  ["a rule with a host name", ["host all all app.example.com scram-sha-256"], true],
  ["a rule for samehost", ["host all all samehost scram-sha-256"], true],
  ["a rule for samenet", ["host all all samenet scram-sha-256"], true],
  ["a rule after the rejection of one user", ["host all bob all reject", "host all all all md5"], true],
  ["no rules", [], false],
  ["a rule for another network", ["host all all 10.0.0.0/24 scram-sha-256"], false],
  ["a rule for replication", ["host replication all all scram-sha-256"], false],
  ["a rule for the Unix socket", ["local all all peer"], false],
  ["a rule after the rejection of its network", ["host all all 10.1.0.0/16 reject", "host all all all md5"], false],
];

for (const [name, rules, isAdmitted] of RULES) {
  Deno.test(`a router is ${isAdmitted ? "admitted" : "not admitted"} with ${name}`, () => {
    assertEquals(admitsAnyHost(parseHba(rules.join("\n")), [ROUTER], true), isAdmitted);
  });
}

const POLLS: readonly (readonly [name: string, from: string, apiHost: string | undefined, seen: string[]])[] = [
  ["to PostgreSQL's host", ROUTER, "db1", [ROUTER]],
  ["to a dual-stack socket", `::ffff:${ROUTER}`, "db1", [ROUTER]],
  ["through loopback", "127.0.0.1", "127.0.0.1", []],
  ["through a load balancer", "10.0.0.100", "api.example.com", []],
  ["through a proxy on the node's host", "127.0.0.1", "db1", []],
  ["through the proxy in the router's environment", "10.0.0.200", undefined, []],
];

for (const [name, from, apiHost, seen] of POLLS) {
  Deno.test(`a poll ${name} ${seen.length > 0 ? "shows" : "does not show"} a standalone router's address`, () => {
    const addresses = new StandaloneAddresses("db1", { nowMs: () => 0 });

    addresses.record("web", from, apiHost);

    assertEquals(addresses.list().map(({ address }) => address), seen);
  });
}

Deno.test("the address of a standalone router that has stopped polling is forgotten", () => {
  let nowMs = 0;
  const addresses = new StandaloneAddresses("db1", { nowMs: () => nowMs });
  addresses.record("web", ROUTER, "db1");

  nowMs = 60_000;

  assertEquals(addresses.list(), []);
});
