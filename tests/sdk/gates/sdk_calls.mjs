// Lists the calls of an SDK of OpenAI or Anthropic from its type declarations, each with arguments and a response.

import { require } from "./setup.mjs";

const ts = require("typescript");

/** Every string is this one. As an id in a path, it makes a gate guess. */
const TEXT = "a.json";
/** The methods that send one request return these. Other methods are helpers that call them. */
const REQUEST = /^(APIPromise|PagePromise)$/;

const isOptional = (symbol) => Boolean(symbol.flags & ts.SymbolFlags.Optional);

/**
 * Returns a call for each overload of each method, and another if it can run in the background:
 *
 * - `name`, like `responses.create`, and `send(client)`
 * - `isStream` and `isBackground`
 * - `reports`: the parts of the response or the stream's events that have a usage, and `usage`, the first one's
 * - `isUsageOptIn`: whether a stream has its usage only on request
 */
export function callsOf(sdk, className) {
  const file = require.resolve(sdk).replace(/\.js$/, ".d.ts");
  const program = ts.createProgram([file], { strict: true, types: [], target: ts.ScriptTarget.ESNext, module: ts.ModuleKind.NodeNext });
  const checker = program.getTypeChecker();

  const choices = (type) => (type.isUnion() ? type.types : [type]).filter(({ flags }) => !(flags & (ts.TypeFlags.Null | ts.TypeFlags.Undefined)));
  const choicesOf = (symbol) => (symbol ? choices(checker.getTypeOfSymbol(symbol)) : []);
  const contents = (generic) => choices(checker.getTypeArguments(generic)[0]);
  const field = (types, name) => types.flatMap((type) => choicesOf(type.getProperty(name)));

  /** Returns a value of one of the types, with only the required fields. */
  function sample(types, depth = 0) {
    const [type] = types;
    if (!type) return null;
    if (types.some(({ symbol }) => symbol?.name === "File")) return new File([TEXT], TEXT);
    if (type.isLiteral()) return type.value;
    if (type.flags & ts.TypeFlags.BooleanLike) return checker.typeToString(type) === "true";
    if (type.flags & ts.TypeFlags.Number) return 1;
    if (checker.isArrayType(type)) return depth > 2 ? [] : [sample(contents(type), depth + 1)];
    if (checker.isTypeAssignableTo(type, checker.getStringType())) return TEXT;
    const required = type.getProperties().filter((symbol) => !isOptional(symbol));
    return Object.fromEntries(required.map((symbol) => [symbol.name, sample(choicesOf(symbol), depth + 1)]));
  }

  /** Returns the usage of a type, if it has one. Each count of tokens has a value that depends on its name. */
  function usageOf(type) {
    const names = field([type], "usage").flatMap((usage) => usage.getProperties().map(({ name }) => name));
    const counts = names.filter((name) => name.endsWith("_tokens")).map((name) => [name, Buffer.from(name).reduce((sum, byte) => sum + byte, 0)]);
    return counts.length > 0 ? Object.fromEntries(counts) : undefined;
  }

  /** Events may have their usage in a field, like `response.usage`. */
  function reportsOf(type) {
    const kind = sample(field([type], "type")) ?? undefined;
    const own = [usageOf(type)].map((usage) => ({ usage, body: { type: kind, usage } }));
    const nested = type.getProperties().flatMap((symbol) => choicesOf(symbol).map(usageOf).map((usage) => ({ usage, body: { type: kind, [symbol.name]: { usage } } })));
    return [...own, ...nested].filter(({ usage }) => usage);
  }

  function* overloads(path, signature) {
    const results = contents(signature.getReturnType());
    const streams = results.filter(({ symbol }) => symbol?.name === "Stream");
    const isStream = streams.length === results.length && streams.length > 0;
    const bodies = isStream ? streams.flatMap(contents) : results;
    const reports = bodies.flatMap(reportsOf);
    const parameters = signature.parameters.filter(({ valueDeclaration }) => !checker.isOptionalParameter(valueDeclaration)).map(choicesOf);
    const last = parameters.at(-1) ?? [];
    const call = (more) => {
      const values = parameters.map((types) => (more && types === last ? { ...sample(types), ...more } : sample(types)));
      return {
        name: path.join("."),
        send: (client) => path.slice(0, -1).reduce((resource, name) => resource[name], client)[path.at(-1)](...values),
        isStream,
        isBackground: Boolean(more),
        reports: reports.map(({ body }) => body),
        usage: reports[0]?.usage,
        isUsageOptIn: isStream && field(field(last, "stream_options"), "include_usage").length > 0,
      };
    };
    yield call();
    if (field(last, "background").some(({ flags }) => flags & ts.TypeFlags.BooleanLike)) yield call({ background: true });
  }

  const isResource = (type) => (type.getBaseTypes() ?? []).some((base) => base.symbol.name === "APIResource" || isResource(base));

  function* walk(resource, path) {
    for (const symbol of resource.getProperties()) {
      const type = checker.getTypeOfSymbol(symbol);
      if (isResource(type)) yield* walk(type, [...path, symbol.name]);
      // The client's own methods, like `post`, take any path.
      for (const signature of path.length > 0 ? type.getCallSignatures() : []) {
        if (REQUEST.test(signature.getReturnType().symbol?.name)) yield* overloads([...path, symbol.name], signature);
      }
    }
  }

  const exported = checker.getExportsOfModule(checker.getSymbolAtLocation(program.getSourceFile(file)));
  return [...walk(checker.getDeclaredTypeOfSymbol(checker.getAliasedSymbol(exported.find(({ name }) => name === className))), [])];
}
