import { assertEquals, assertStringIncludes } from "@std/assert";
import { runMain } from "../tests/kits/cli/cli_kit.ts";
import { buildCommandTree } from "./commands.ts";
import { CommandScan } from "./framework/scan.ts";

const NEW_SPELLINGS = {
  "backup open": "backup restore",
  "rescue": "backup restore",
  "apply": "config apply",
  "hba": "config hba",
  "tune": "config tune",
  "webhook": "config webhook",
  "extension": "database extension",
  "session": "database session",
  "cancel": "database session cancel",
  "terminate": "database session terminate",
  "user": "database user",
  "pause": "failover pause",
  "resume": "failover resume",
  "explain": "failover status",
  "doctor": "health doctor",
  "report": "health report",
  "events": "logs events",
  "log-level": "logs level",
  "router": "node router",
  "tags": "node tags",
  "change": "raft change",
  "election": "raft election",
  "force-election": "raft election",
  "log": "raft log",
  "node promote": "raft promote",
  "snapshot": "raft snapshot",
  "transfer": "raft transfer",
  "mode": "replication mode",
  "password": "replication password",
  "job cancel": "restart cancel",
  "schedule": "restart jobs",
  "job": "restart jobs",
  "psql": "sql",
  "functions": "sql functions",
  "query": "sql query",
  "site": "switchover --site SITE",
  "tokens": "token",
  "join-token": "token join",
  "secret": "token secret",
  "page": "ui",
  "nodes promote 4": "raft promote",
  "job list": "restart jobs",
  "job cancel switchover": "switchover cancel",
  "site switch west": "switchover --site SITE",
};

for (const [oldLine, newLine] of Object.entries(NEW_SPELLINGS)) {
  Deno.test(`ctl ${oldLine} fails and names ctl ${newLine}, which exists`, async () => {
    const { code, out, err } = await runMain(["ctl", ...oldLine.split(" ")]);
    assertEquals([code, out], [2, ""]);
    assertStringIncludes(err, `pgraft ctl ${newLine} `);

    const scan = new CommandScan(buildCommandTree());
    scan.read(["ctl", ...newLine.split(" ")]);
    assertEquals(scan.node.definition.path, `ctl ${newLine.replace(/ --.*/, "")}`);
  });
}

Deno.test("ctl backup restore needs exactly one recovery target", async () => {
  for (const words of [[], ["nightly", "--time", "latest"], ["--time", "latest", "--before-drop", "orders"]]) {
    const { code, err } = await runMain(["ctl", "backup", "restore", ...words]);
    assertEquals(code, 2);
    assertStringIncludes(err, "--before-drop");
  }
});
