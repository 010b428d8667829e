import { join } from "node:path";
import { readTextFileIfExists, writePrivateFile } from "../../base/mod.ts";
import { roleName } from "../cluster/mod.ts";
import { createScramVerifier, type ReplicationLogin } from "../instance/mod.ts";
import type { AgentContext } from "./agent_context.ts";

const FILE = "replication.json";
const PASSWORD_BYTES = 24;

/** The password of this member's role, known only locally, and its verifier. */
export interface MemberPassword {
  readonly password: string;
  readonly verifier: string;
}

/** The password of this member's replication role. */
export interface WithPassword extends AgentContext {
  readonly password: {
    current: MemberPassword;
    /** Whether an operator has requested a new password. */
    mustRotate: boolean;
  };
}

/** Creates `agent.password`. */
export function createPasswordPart(
  current: MemberPassword,
): WithPassword["password"] {
  return { current, mustRotate: false };
}

/** The login for streaming, cloning and rewinding. */
export function loginOf({ options, password }: WithPassword): ReplicationLogin {
  return {
    replicationUser: roleName(options.id),
    replicationPassword: password.current.password,
  };
}

/** Generates a password. It takes effect once it is saved and registered. */
function generateMemberPassword(): MemberPassword {
  const password = crypto.getRandomValues(new Uint8Array(PASSWORD_BYTES))
    .toHex();
  return { password, verifier: createScramVerifier(password) };
}

/** Reads this member's password, generating it on first use. */
export async function loadMemberPassword(
  directory: string,
): Promise<MemberPassword> {
  const text = await readTextFileIfExists(join(directory, FILE));
  if (text !== null) return JSON.parse(text);
  const password = generateMemberPassword();
  await saveMemberPassword(directory, password);
  return password;
}

/** Keeps a password for the next start, too. */
async function saveMemberPassword(
  directory: string,
  password: MemberPassword,
): Promise<void> {
  await writePrivateFile(
    join(directory, FILE),
    `${JSON.stringify(password)}\n`,
  );
}

/** Requests a new password at the next registration. */
export function requestPasswordRotation({ password }: WithPassword): void {
  password.mustRotate = true;
}

/** Registers a new password, then saves it. After a crash in between, the agent registers the old one again. */
export async function rotatePassword(
  { password, options }: WithPassword,
  register: (verifier: string) => Promise<unknown>,
): Promise<void> {
  const next = generateMemberPassword();
  await register(next.verifier);
  await saveMemberPassword(options.directory, next);
  password.current = next;
  password.mustRotate = false;
}
