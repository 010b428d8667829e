import {
  type CliResult,
  type FakeIoOptions,
  fakeProblem,
  type FakeResponder,
  type RecordedRequest,
  runMain,
  startFakeNode,
} from "./cli_kit.ts";

/** Responds by method and path. Any other request gets a 404. */
export function fakeRoutes(answers: Readonly<Record<string, unknown>>): FakeResponder {
  return ({ method, path }) => {
    const body = answers[`${method} ${path}`];
    if (body instanceof Response) return body.clone();
    return body === undefined ? fakeProblem(404, "not_found", { detail: `No ${method} ${path}` }) : Response.json(body);
  };
}

/** The result of a `ctl` command, with the requests that it sent. */
export interface CtlTestResult extends CliResult {
  readonly seen: readonly RecordedRequest[];
}

/** Runs a `ctl` command against a fake node. */
export async function ctl(
  line: readonly string[],
  answer: FakeResponder,
  world: FakeIoOptions = {},
): Promise<CtlTestResult> {
  await using node = startFakeNode(answer);
  const ended = await runMain(["ctl", "--api", node.api, ...line], world);
  return { ...ended, seen: node.seen };
}
