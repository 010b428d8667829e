import { assertEquals } from "@std/assert";
import { join } from "node:path";
import type { BackupsJson } from "../../../server/backup/schemas.ts";
import { freePort } from "../../kits/base/ports.ts";
import {
  buildTestImage,
  containerNamed,
  containerTest,
  openDockerShell,
  queryWhenOpen,
  untilContainersServe,
  untilInContainers,
} from "../../kits/containers/mod.ts";
import { docBlock } from "../../kits/docs/mod.ts";

containerTest(
  "a cluster of compose.yaml comes back from the target and the key alone",
  ["docker-compose"],
  async () => {
    await buildTestImage();
    const port = freePort();
    await using shell = await openDockerShell({ POSTGRES_PORT: String(port) });
    const nodes = [1, 2, 3].map((id) => containerNamed(`${shell.project}-pg${id}-1`));
    const ctl = (words: string): Promise<string> => shell.run(`docker compose exec -T pg1 pgraft ctl ${words}`);
    const override = (volumes: string): Promise<void> => {
      const node = `{ environment: { PGRAFT_BACKUP_TARGET: /backups }, volumes: [${volumes}] }`;
      return Deno.writeTextFile(
        join(shell.directory, "compose.override.yaml"),
        `services: { pg1: ${node}, pg2: ${node}, pg3: ${node} }`,
      );
    };
    await shell.run(`${docBlock("docs/docker.md#secrets")}\nmkdir backups; chown 999:999 backups`);
    const place = { host: "127.0.0.1", port, password: await shell.run(". ./.env; echo $POSTGRES_PASSWORD") };
    await override('"./backups:/backups"');
    await shell.run(docBlock("docs/docker.md#up"));
    await untilContainersServe(nodes);
    await ctl("kv put greeting hello");
    await untilInContainers(nodes, "a backup is made", () => ctl("backup create"));
    await queryWhenOpen(place, "create table if not exists kept as select 42 as n");
    const writtenMs = Date.now();
    await untilInContainers(nodes, "the archive has the table", async () => {
      const { archive }: BackupsJson = JSON.parse(await ctl("backup list --json"));
      return (archive?.archived_at_ms ?? 0) > writtenMs || null;
    });
    await shell.run(
      "umask 077; docker compose exec -T pg1 cat /var/lib/postgresql/pgraft/backup_keys > backup_keys; chown 999 backup_keys",
    );
    await shell.run("docker compose down --volumes --timeout 0");

    await override('"./backups:/backups", "./backup_keys:/run/secrets/backup_keys:ro"');
    await shell.run(docBlock("docs/backup.md#restore-compose"));
    await untilContainersServe(nodes);
    assertEquals(await queryWhenOpen(place, "table kept"), ["42"]);
    assertEquals(await ctl("kv get greeting"), "hello");

    await queryWhenOpen(place, "update kept set n = 43");
    await shell.run("docker compose restart");
    await untilContainersServe(nodes);
    assertEquals(await queryWhenOpen(place, "table kept"), ["43"]);
  },
);
