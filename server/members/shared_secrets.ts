import { createHmac } from "node:crypto";
import type { NodeConfig } from "../platform/config/node_config.ts";
import type { StillKnownJson } from "./schemas.ts";

interface SharedSecret {
  /** Null if the node uses none. Empty if it has one in no file of its configuration. */
  readonly path: (config: NodeConfig) => string | null;
  readonly what: string;
  readonly change: string;
}

const SHARED_SECRETS: Readonly<Record<string, SharedSecret>> = {
  token_file: {
    path: ({ api }) => api.tokenFile,
    what: "the token of token_file",
    change:
      "Write a new token into that file, and then run pgraft ctl secret rotate: the old token can read the new secret",
  },
  route_token_file: {
    path: ({ api }) => api.routeTokenFile,
    what: "the token of route_token_file",
    change: "Write a new token into that file",
  },
  authority: {
    path: ({ raft }) => raft.tlsCaKey,
    what: "the key of the certificate authority",
    change: 'Replace the authority: see "Certificates" in docs/start/init.md',
  },
  backup_target: {
    path: ({ backup }) => backup.target === null ? null : backup.s3CredentialsFile ?? "",
    what: "the access to the backup target",
    change:
      "Replace the S3 credentials with pgraft ctl backup setup and revoke the old ones, or shut the machine out of the directory or service",
  },
  backup_key: {
    path: ({ backup }) => backup.target === null ? null : backup.keyFile ?? "",
    what: "the key of the backups",
    change: "Run pgraft ctl backup key rotate, and renew your copy of the keys",
  },
};

/** The secrets that a member uses, each with a digest; null if it has nothing to compare. */
export type SecretDigests = Readonly<Record<string, string | null>>;

/** Computes this node's digests. They can be compared only with those for the same salt. */
export async function digestSecrets(config: NodeConfig, salt: string): Promise<SecretDigests> {
  const digests: Record<string, string | null> = {};
  for (const [name, secret] of Object.entries(SHARED_SECRETS)) {
    const path = secret.path(config);
    if (path === null) continue;
    digests[name] = await Deno.readTextFile(path).then(
      // Without the label, the requester could pass the salt of a key derivation, and so obtain that key.
      (text) => createHmac("sha256", salt).update(`pgraft digest ${text.trim()}`).digest("hex"),
      () => null,
    );
  }
  return digests;
}

/** What is known about a removal. */
interface RemovalFacts {
  /** Null if the removed member did not answer. */
  readonly removed: SecretDigests | null;
  readonly staying: readonly { readonly member: string; readonly answer: SecretDigests }[];
  /** The names of the members that stay, and did not answer. */
  readonly silent: readonly string[];
  readonly hasDatabase: boolean;
  readonly keepsSecret: boolean;
}

/** The removed machine may lie, so its answer can confirm that a secret is shared, but never takes one off the list. */
function* sharedFiles({ removed, staying }: RemovalFacts): Iterable<StillKnownJson> {
  for (const [name, { what, change }] of Object.entries(SHARED_SECRETS)) {
    const users = staying.filter(({ answer }) => name in answer);
    const groups = Map.groupBy(users, ({ answer }) => answer[name] !== null && answer[name] === removed?.[name]);
    for (const [isSame, group] of groups) {
      const names = group.map(({ member }) => member).join(", ");
      const use = group.length === 1 ? "uses" : "use";
      yield { what: `It ${isSame ? "has" : "may have"} ${what}, which ${names} ${use}`, change };
    }
  }
}

/** Lists what a removed member's machine still knows, and what to do about each if it is not trusted. */
export function listStillKnown(facts: RemovalFacts): StillKnownJson[] {
  const { silent, hasDatabase, keepsSecret } = facts;
  const alsoCopied = hasDatabase ? ", the settings and, unless it was a witness, the database" : "";
  return [
    ...keepsSecret ? [{ what: "It has the cluster's secret", change: "Run pgraft ctl secret rotate" }] : [],
    ...sharedFiles(facts),
    ...silent.map((member) => ({
      what: `It may share tokens and keys with ${member}, which did not answer`,
      change: "Check the files of that node: see docs/disasters/leaked-secret.md",
    })),
    {
      what: "It may have the API tokens that were sent to it",
      change: "Replace those that pgraft ctl token list shows, with pgraft ctl token create and revoke",
    },
    ...hasDatabase
      ? [{
        what:
          "It may have the password verifiers of all roles, and in clear the passwords of the first user and the superuser",
        change: "Run pgraft ctl user password NAME for each user of pgraft ctl user list",
      }]
      : [],
    {
      what: `It has a copy of the key-value store${alsoCopied}`,
      change: "Run pgraft wipe there or erase its disks, and change the passwords that were stored in them",
    },
  ];
}
