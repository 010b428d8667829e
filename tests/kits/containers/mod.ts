/**
 * Runs containers with Podman, on a machine that reaches no image registry.
 *
 * @module
 */
export { ensureBaseImage } from "./base_image.ts";
export { type DockerShell, openDockerShell } from "./docker_shell.ts";
export {
  containerNamed,
  containerTest,
  createEngineObject,
  ENGINE_ENVIRONMENT,
  podman,
  runTool,
  startContainer,
  type TestContainer,
  type ToolOptions,
  type ToolResult,
  tryTool,
  uniqueEngineName,
} from "./engine.ts";
export {
  assertNoRowLost,
  buildTestImage,
  queryWhenOpen,
  startRoutedLedger,
  TEST_IMAGE,
  untilContainersServe,
  untilInContainers,
} from "./pgraft_image.ts";
