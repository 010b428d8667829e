/**
 * Follows the backup guide on the project's compose.yaml, whose nodes are the services pg1 to pg3.
 *
 * The steps are in `followBackupGuide()`, which all installation methods share. They check that backups reach a bucket
 * and a directory, that a dropped table is recovered, that stock PostgreSQL reads an export, and last that the destroyed
 * cluster is restored with its data. This file tells them how to do each of those with Docker Compose.
 *
 * `docBlock()` returns a code block of the documentation.
 *
 * @module
 */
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
import type { WireAddress } from "../kits/postgres/mod.ts";
import { pathOfProgram } from "../kits/programs.ts";
import { followBackupGuide } from "../cluster/backup/guide.ts";

const NODE_DIRECTORY = "/var/lib/postgresql/pgraft";
const REPOSITORY = "/mnt/backups/shop";
const S3_SECRET = "secret-of-the-test";
/** The backup repository, and a safe place for keys and credentials. Both outlive the cluster's volumes. */
const VOLUMES = [`./backups:${REPOSITORY}`, "./safe:/media/safe"];
const BACKUP_KEY_VOLUME = "./safe/backup_keys:/run/secrets/backup_keys:ro";
/** 999 is the user postgres in the image. */
const CREATE_FOLDERS = `mkdir backups safe srv
  printf 'aws_access_key_id = tester\\naws_secret_access_key = ${S3_SECRET}\\n' >safe/s3-credentials
  chmod 600 safe/*; chown -R 999:999 backups safe srv`;

containerTest("the backup guide works on compose.yaml", [...DOCKER_PROGRAMS, "minio"], async (t) => {
  const port = freePort();
  await using shell = await openDockerShell({ POSTGRES_PORT: String(port), UI_PORT: String(freePort()) });
  const superuser = await startCluster(shell, port);
  // The guide's steps expect this user and this database.
  await queryWhenOpen(superuser, "create role app login password 'of app'");
  await queryWhenOpen(superuser, "create database shop owner app");

  await followBackupGuide(t, {
    onNode: (script) => runOnNode(shell, script),
    onEmptyMachine: (script) => runOnEmptyMachine(shell, script),
    s3: { endpoint: "http://s3:9000", region: "us-east-1" },
    // For a trial restore on the empty machine, without the backup key. The one with the key uses /srv/verified.
    nodeFlags: "--address 127.0.0.1 --dir /srv/unverified",
    destroy: () => destroyCluster(shell),
    restoreCluster: (restoreCommand) => restoreCluster(shell, restoreCommand),
  });

  await t.step("a restart with PGRAFT_RESTORE_TO still set does not restore again", async () => {
    // The cluster was restored without this table. The value is arbitrary.
    await queryWhenOpen(superuser, "create table if not exists kept as select 42 as n");

    await shell.run("docker compose restart pg1 pg2 pg3");
    await untilNodesServe(shell);

    assertEquals(await queryWhenOpen(superuser, "table kept"), ["42"]);
  });
});

/** Configures the nodes' backups, and adds two services to the project: an S3 server, and an empty machine. */
function writeOverride(
  { directory }: DockerShell,
  { repository, extraVolumes = [] }: { repository: string; extraVolumes?: string[] },
): Promise<void> {
  const node = { environment: { PGRAFT_BACKUP_REPOSITORY: repository }, volumes: [...VOLUMES, ...extraVolumes] };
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

function untilNodesServe({ container }: DockerShell): Promise<unknown> {
  return untilContainersServe(["pg1", "pg2", "pg3"].map(container));
}

/** Runs commands of the guide in pg2. The guide assumes a Debian host, so this adapts its paths and host name. */
function runOnNode(shell: DockerShell, script: string): Promise<string> {
  // The guide's host db1 is a router, which compose.yaml calls db.
  const adapted = script
    .replaceAll("sudo ", "")
    .replaceAll("/var/lib/pgraft", NODE_DIRECTORY)
    .replaceAll("-h db1", "-h db");
  return shell.container("pg2").exec("env", "PGPASSWORD=of app", "sh", "-ec", adapted);
}

function runOnEmptyMachine(shell: DockerShell, script: string): Promise<string> {
  return shell.container("empty").exec("sh", "-ec", `exec 2>&1; cd /srv\n${script}`);
}

async function destroyCluster(shell: DockerShell): Promise<void> {
  await shell.run("docker compose down --volumes --timeout 0\ndocker compose up -d empty");
}

/** Tries the guide's `pgraft restore` on the empty machine, and then restores the nodes as Compose users do. */
async function restoreCluster(shell: DockerShell, restoreCommand: string): Promise<void> {
  const output = await runOnEmptyMachine(shell, `${restoreCommand} --address 127.0.0.1 --dir /srv/verified`);
  // A successful restore prints the commands with which further nodes join.
  assertMatch(output, /--join/);

  await writeOverride(shell, { repository: REPOSITORY, extraVolumes: [BACKUP_KEY_VOLUME] });
  // This is `docker compose up` with PGRAFT_RESTORE_TO=latest.
  await shell.run(docBlock("docs/runbooks/point-in-time-recovery.md#restore-compose"));
  await untilNodesServe(shell);
}

/** Starts the cluster without backups, which the guide turns on, and returns the superuser's login. */
async function startCluster(shell: DockerShell, port: number): Promise<WireAddress & { password: string }> {
  // This block writes random secrets into .env.
  await shell.run(`${docBlock("docs/start/docker.md#secrets")}\n${CREATE_FOLDERS}`);
  const password = await shell.run(". ./.env; echo $POSTGRES_PASSWORD");
  await writeOverride(shell, { repository: "" });
  await shell.run(docBlock("docs/start/docker.md#up"));
  await untilNodesServe(shell);
  return { host: "127.0.0.1", port, password };
}
