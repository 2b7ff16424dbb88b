// The types of the REST API. `tools/test/console.sh` generates the module `openapi` from /openapi.json.

type Schemas = import('openapi').components['schemas'];
type Paths = import('openapi').paths;

/** The JSON that a route returns for GET. */
type Got<Path extends keyof Paths> = Paths[Path] extends {
  get: { responses: { 200: { content: { 'application/json': infer Body } } } };
}
  ? Body
  : never;

/** Anything that an element can contain. A string always stays text. */
type Content = Node | string | number | false | null | undefined | Content[];

/** The page that is being shown. */
interface Page {
  /** The parts of the address after the name of the page. */
  path: string[];
  query: URLSearchParams;
  /** Aborted when the user leaves the page. */
  signal: AbortSignal;
}
