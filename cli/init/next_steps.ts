import { formatHostPort } from "../../base/mod.ts";
import {
  DEFAULT_CONFIG_FILE,
  type NodeConfig,
} from "../../server/config/mod.ts";
import type { InitializedNode } from "../../server/init/mod.ts";

function shellWord(text: string): string {
  return /^[\w@:./-]+$/.test(text)
    ? text
    : `'${text.replaceAll("'", "'\\''")}'`;
}

function loginLines(
  { postgresql, router }: NodeConfig,
  sudo: string,
): string[] {
  const { firstUser, firstDatabase, firstUserPasswordFile, advertise, tlsCa } =
    postgresql;
  if (!firstUser || !firstUserPasswordFile || !tlsCa) return [];
  const where = formatHostPort({
    host: advertise.host,
    port: (router.readWrite ?? advertise).port,
  });
  const [user, database] = [firstUser, firstDatabase ?? "postgres"].map(
    encodeURIComponent,
  );
  const ca = tlsCa.split("/").map(encodeURIComponent).join("/");
  const url =
    `postgresql://${user}@${where}/${database}?sslmode=verify-full&sslrootcert=${ca}`;
  return [
    "",
    "Log in:",
    `  PGPASSWORD=$(${sudo}cat ${shellWord(firstUserPasswordFile)}) psql ${
      shellWord(url)
    }`,
  ];
}

/** Tells the operator what was written and what to run next. */
export function formatNextSteps(
  { config, configFile, tokens }: InitializedNode,
  { isRoot }: { readonly isRoot: boolean },
): string {
  const sudo = isRoot ? "sudo " : "";
  const isService = configFile === DEFAULT_CONFIG_FILE;
  const flag = isService ? "" : ` --config ${shellWord(configFile)}`;
  const joins = tokens.map((token, at) =>
    `  ${sudo}pgraft init${isService ? "" : ` --dir node${at + 2}`} --join ${
      shellWord(token)
    }`
  );
  return [
    `Wrote ${configFile}, secrets and certificates for node ${config.node.id} of ${config.cluster.name}.`,
    "",
    "Start the node, and see the cluster:",
    `  ${sudo}${
      isService ? "systemctl enable --now pgraft" : `pgraft serve${flag}`
    }`,
    `  ${sudo}pgraft ctl${flag} status`,
    ...joins.length === 0 ? [] : [
      "",
      "Then run one of these on each other machine. Each works once, within an hour:",
      ...joins,
      "pgraft ctl join-token makes more.",
    ],
    ...loginLines(config, sudo),
    "",
  ].join("\n");
}
