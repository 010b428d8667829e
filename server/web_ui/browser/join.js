/**
 * The actions that add a node or replace a lost one. Each ends with a command to run on the new machine.
 *
 * @module
 */
/** @import { ClusterJson, MemberJson, PageAction } from "./core/types.ts" */
import { call } from "./core/api.js";
import { byId, countText, nodeName, shellQuote } from "./core/format.js";
import { state } from "./core/state.js";

/**
 * Creates a join token. The preview shows the fault tolerance once the new node has become a voter.
 *
 * @param {ClusterJson} cluster
 * @returns {PageAction}
 */
export function addNodeAction({ members, layout }) {
  const voters = members.filter(({ raft }) => raft !== "learner").length + 1;
  const quorum = Math.floor(voters / 2) + 1;
  const toleratedFailures = voters - quorum;
  return {
    title: "Add a node",
    verb: "Create join token",
    permission: "administer",
    command: () => "pgraft ctl token join",
    plan() {
      const effects = [
        "Creates a single-use command for the new host, valid for 1 hour. Anyone who has it can copy all data.",
        "The new node clones the entire database from an existing node. Writes continue.",
        `With ${countText(voters, "voting node")}, the quorum tolerates ${countText(toleratedFailures, "failure")}.`,
      ];
      if (layout) {
        effects.push("Add --node-zone NAME or --node-site NAME to the command to set the new node's location.");
      }
      for (const { id, is_reachable } of state.overview?.members ?? []) {
        if (!is_reachable) {
          effects.push(`${nodeName(id)} is unreachable. If it is permanently lost, replace it instead.`);
        }
      }
      return { effects, run: () => createJoinCommand("") };
    },
  };
}

/**
 * Creates a join token, and returns the command that uses it.
 *
 * @param {string} flags Appended verbatim, so they must be quoted and begin with a space.
 */
async function createJoinCommand(flags) {
  const { token } = await call("POST /v1/join-tokens");
  return {
    text: "Install pgraft on the new host, then run:",
    command: `sudo pgraft init --join ${token}${flags}`,
  };
}

/**
 * Returns the command that deletes a containerized node's volume, or null for another node. A container that starts
 * with an empty volume replaces its former self, and needs no token.
 *
 * @param {number} id
 * @param {string} name Quoted for the shell.
 */
function volumeResetCommand(id, name) {
  switch (byId(state.overview?.members, id)?.deployment) {
    case "container":
      return `docker compose rm -sf ${name} && docker volume rm PROJECT_${name} && docker compose up -d ${name}`;
    case "kubernetes":
      return `kubectl delete pvc/data-${name} pod/${name}`;
    default:
      return null;
  }
}

/**
 * Replaces a lost member. A machine needs a join token; for a container, the dialog only shows a command.
 *
 * @param {MemberJson} member
 * @returns {PageAction}
 */
export function replaceAction({ id, name }) {
  const quotedName = shellQuote(name);
  const resetCommand = volumeResetCommand(id, quotedName);
  return {
    title: `Replace ${name}`,
    verb: "Create join token",
    permission: "administer",
    command: () => resetCommand ?? "pgraft ctl token join",
    plan: () => ({
      effects: [
        `Do this only if ${name} is permanently lost. If it can start again, it catches up automatically.`,
        resetCommand
          ? `The command below deletes the volume of ${name}, which then clones the database again. Writes continue.`
          : "Creates a single-use command for the new host, valid for 1 hour. " +
            `The new host replaces ${name} under the same name and clones the database. Writes continue.`,
      ],
      run: resetCommand ? null : () => createJoinCommand(` --replace ${quotedName}`),
    }),
  };
}
