import { assertEquals, assertMatch } from "@std/assert";
import { join } from "node:path";
import { freePort } from "../kits/base/ports.ts";
import {
  containerTest,
  DOCKER_PROGRAMS,
  type DockerShell,
  openDockerShell,
  queryWhenOpen,
  TEST_IMAGE,
  untilContainersServe,
} from "../kits/containers/mod.ts";
import { docBlock } from "../kits/docs/mod.ts";
import { pathOfProgram } from "../kits/programs.ts";
import { followBackupGuide } from "../cluster/backup/guide.ts";

const MEMBER_DIRECTORY = "/var/lib/postgresql/pgraft";
const S3_SECRET = "secret-of-the-test";
const VOLUMES = ["./backups:/mnt/backups/shop", "./safe:/media/safe"];
const PREPARE = `mkdir backups safe srv
  printf 'aws_access_key_id = tester\\naws_secret_access_key = ${S3_SECRET}\\n' >safe/s3-credentials
  chmod 600 safe/*; chown -R 999:999 backups safe srv`;

/** Adds an S3 server and an empty machine to the project, and mounts the repository and key folders on its nodes. */
function writeOverride({ directory }: DockerShell, environment: object, ...volumes: string[]): Promise<void> {
  const node = { environment, volumes: [...VOLUMES, ...volumes] };
  const s3 = {
    image: TEST_IMAGE,
    command: ["sh", "-c", "mkdir -p /tmp/data/backups && exec /minio server --quiet /tmp/data"],
    environment: {
      HOME: "/tmp",
      MINIO_ROOT_USER: "tester",
      MINIO_ROOT_PASSWORD: S3_SECRET,
      MINIO_BROWSER: "off",
      MINIO_UPDATE: "off",
      MINIO_CI_CD: "on",
    },
    volumes: [`${pathOfProgram("minio")}:/minio:ro`],
  };
  const empty = { image: TEST_IMAGE, command: ["sleep", "infinity"], volumes: [...VOLUMES, "./srv:/srv"] };
  return Deno.writeTextFile(
    join(directory, "compose.override.yaml"),
    JSON.stringify({ services: { pg1: node, pg2: node, pg3: node, s3, empty } }),
  );
}

containerTest("the backup guide works on compose.yaml", [...DOCKER_PROGRAMS, "minio"], async (t) => {
  const port = freePort();
  await using shell = await openDockerShell({ POSTGRES_PORT: String(port), UI_PORT: String(freePort()) });
  const { container } = shell;
  const nodes = ["pg1", "pg2", "pg3"].map(container);

  await shell.run(`${docBlock("docs/start/docker.md#secrets")}\n${PREPARE}`);
  const address = { host: "127.0.0.1", port, password: await shell.run(". ./.env; echo $POSTGRES_PASSWORD") };
  await writeOverride(shell, { PGRAFT_BACKUP_REPOSITORY: "" });
  await shell.run(docBlock("docs/start/docker.md#up"));
  await untilContainersServe(nodes);

  await queryWhenOpen(address, "create role app login password 'of app'");
  await queryWhenOpen(address, "create database shop owner app");

  const elsewhere = (script: string): Promise<string> =>
    container("empty").exec("sh", "-ec", `exec 2>&1; cd /srv\n${script}`);
  await followBackupGuide(t, {
    onMember(script): Promise<string> {
      const localized = script.replaceAll("sudo ", "").replaceAll("/var/lib/pgraft", MEMBER_DIRECTORY).replaceAll(
        "-h db1",
        "-h db",
      );
      return container("pg2").exec("env", "PGPASSWORD=of app", "sh", "-ec", localized);
    },
    elsewhere,
    s3: { endpoint: "http://s3:9000", region: "us-east-1" },
    nodeFlags: "--address 127.0.0.1 --dir /srv/unverified",
    destroy: async () => void await shell.run("docker compose down --volumes --timeout 0\ndocker compose up -d empty"),
    async comeBack(line): Promise<void> {
      assertMatch(await elsewhere(`${line} --address 127.0.0.1 --dir /srv/verified`), /--join/);
      const key = "./safe/backup_keys:/run/secrets/backup_keys:ro";
      await writeOverride(shell, { PGRAFT_BACKUP_REPOSITORY: "/mnt/backups/shop" }, key);
      await shell.run(docBlock("docs/runbooks/point-in-time-recovery.md#restore-compose"));
      await untilContainersServe(nodes);
    },
  });

  await t.step("a restart with the restore variable still set does not restore again", async () => {
    await queryWhenOpen(address, "create table if not exists kept as select 42 as n");

    await shell.run("docker compose restart pg1 pg2 pg3");
    await untilContainersServe(nodes);
    assertEquals(await queryWhenOpen(address, "table kept"), ["42"]);
  });
});
