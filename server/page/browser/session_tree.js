/** @import { SessionJson } from "./types.ts" */

/**
 * Puts each waiting session below the one that blocks it. Idle sessions that block nobody are left out.
 *
 * @param {readonly SessionJson[]} sessions Those of one member.
 * @returns {{ session: SessionJson, depth: number }[]}
 */
export function sessionTree(sessions) {
  const busy = sessions.filter(({ state, blocking }) =>
    blocking || state !== "idle"
  );
  const byPid = new Map(busy.map((one) => [one.pid, one]));
  // In a queue for one lock all before a session block it. It is shown below the one that has the lock.
  const children = Map.groupBy(busy, ({ blocked_by: pids }) => {
    const blockers = pids.flatMap((pid) => byPid.get(pid) ?? []);
    return blockers.find(({ blocked_by }) => blocked_by.length === 0) ??
      blockers[0];
  });
  /** @type {Map<SessionJson, number>} */
  const depths = new Map();
  /** @type {(session: SessionJson, depth: number) => void} */
  const visit = (session, depth) => {
    if (depths.has(session)) return;
    depths.set(session, depth);
    for (const child of children.get(session) ?? []) visit(child, depth + 1);
  };
  // The sessions of a deadlock have no root, and are found in the second pass.
  for (const session of [...children.get(undefined) ?? [], ...busy]) {
    visit(session, 0);
  }
  return [...depths].map(([session, depth]) => ({ session, depth }));
}
