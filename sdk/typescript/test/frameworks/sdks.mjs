/**
 * One request through each TypeScript SDK, with its default retries and timeouts.
 *
 * Each function takes `{ url, model, stream, fetch, isProxied }`, and returns the SDK's result. Without
 * a `fetch`, the SDK uses its default. The names are those of the rows in `sdk_table.py`.
 */

import { createAnthropic } from "@ai-sdk/anthropic";
import { createGoogleGenerativeAI } from "@ai-sdk/google";
import { createVertexAnthropic } from "@ai-sdk/google-vertex/anthropic";
import { createOpenAI } from "@ai-sdk/openai";
import { AnthropicBedrock } from "@anthropic-ai/bedrock-sdk";
import Anthropic from "@anthropic-ai/sdk";
import { AnthropicVertex } from "@anthropic-ai/vertex-sdk";
import {
  BedrockRuntimeClient,
  ConverseCommand,
  ConverseStreamCommand,
} from "@aws-sdk/client-bedrock-runtime";
import ModelClient from "@azure-rest/ai-inference";
import Cerebras from "@cerebras/cerebras_cloud_sdk";
import { GoogleGenAI } from "@google/genai";
import { HTTPClient, Mistral } from "@mistralai/mistralai";
import { FetchHttpHandler } from "@smithy/fetch-http-handler";
import { NodeHttpHandler } from "@smithy/node-http-handler";
import { generateText, streamText } from "ai";
import { CohereClient, CohereClientV2 } from "cohere-ai";
import Groq from "groq-sdk";
import OpenAI, { AzureOpenAI } from "openai";

const apiKey = "mock";
const prompt = "abcd".repeat(5);
const messages = [{ role: "user", content: prompt }];
const chat = ({ model, stream }) => ({ model, messages, max_tokens: 500, stream });
/** Without it, Google's library looks for the credentials of this machine. */
const authClient = { getRequestHeaders: async () => new Headers({ authorization: `Bearer ${apiKey}` }) };
const awsKeys = { awsAccessKey: "mock", awsSecretKey: "mock-secret" };

const openai = ({ url, fetch }) => new OpenAI({ apiKey, fetch, baseURL: `${url}/v1` });

function google({ url, fetch }, vertexai) {
  const account = { project: "p", location: "us-central1", googleAuthOptions: { authClient } };
  const httpOptions = { baseUrl: url, ...(fetch && { fetch }) };
  return new GoogleGenAI({ vertexai, httpOptions, ...(vertexai ? account : { apiKey }) });
}

const generate = (vertexai) => (call) =>
  google(call, vertexai).models[call.stream ? "generateContentStream" : "generateContent"]({
    model: call.model,
    contents: prompt,
  });

const interact = (vertexai) => (call) =>
  google(call, vertexai).interactions.create({ model: call.model, input: prompt, stream: call.stream });

const mistral = ({ url, fetch }) =>
  new Mistral({ apiKey, serverURL: url, ...(fetch && { httpClient: new HTTPClient({ fetcher: fetch }) }) });

const cohere =
  (Client, body) =>
  ({ url, model, stream, fetch }) =>
    new Client({ token: apiKey, baseUrl: url, fetch })[stream ? "chatStream" : "chat"]({ model, ...body });

/** This SDK returns an error as a response, so the program throws it. */
async function azureInference(call) {
  const client = ModelClient(`${call.url}/models`, { key: apiKey }, { allowInsecureConnection: true });
  const request = client.path("/chat/completions").post({ body: chat(call) });
  const response = await (call.stream ? request.asNodeStream() : request);
  if (response.status !== "200") throw response;
  return call.stream ? response.body.setEncoding("utf8") : response.body;
}

const aws =
  (handler) =>
  async ({ url, model, stream, fetch, isProxied }) => {
    // The proxy would invalidate a signature.
    const keys = isProxied
      ? { token: { token: apiKey }, authSchemePreference: ["httpBearerAuth"] }
      : { credentials: { accessKeyId: awsKeys.awsAccessKey, secretAccessKey: awsKeys.awsSecretKey } };
    const settings = { endpoint: url, region: "us-east-1", requestHandler: handler(fetch), ...keys };
    const client = new BedrockRuntimeClient(settings);
    const input = { modelId: model, messages: [{ role: "user", content: [{ text: prompt }] }] };
    if (!stream) return client.send(new ConverseCommand(input));
    return (await client.send(new ConverseStreamCommand(input))).stream;
  };

const vercel = (modelOf) => async (call) => {
  const options = { model: modelOf(call), prompt, maxOutputTokens: 500 };
  return call.stream ? streamText(options).textStream : (await generateText(options)).text;
};

const vercelOpenAI = ({ url, fetch }) => createOpenAI({ apiKey, fetch, baseURL: `${url}/v1` });

export const CALLS = {
  openai: (call) => openai(call).chat.completions.create(chat(call)),
  "openai-responses": (call) =>
    openai(call).responses.create({ model: call.model, input: prompt, stream: call.stream }),
  "openai-azure": (call) => {
    const settings = { apiKey, fetch: call.fetch, baseURL: `${call.url}/openai`, apiVersion: "2024-10-21" };
    return new AzureOpenAI(settings).chat.completions.create(chat(call));
  },
  anthropic: (call) =>
    new Anthropic({ apiKey, fetch: call.fetch, baseURL: call.url }).messages.create(chat(call)),
  "anthropic-bedrock": (call) => {
    const settings = { fetch: call.fetch, baseURL: call.url, awsRegion: "us-east-1" };
    const client = new AnthropicBedrock({ ...settings, ...(call.isProxied ? { apiKey } : awsKeys) });
    return client.messages.create(chat(call));
  },
  "anthropic-vertex": (call) => {
    const account = { authClient, projectId: "p", region: "us-east5" };
    const client = new AnthropicVertex({ ...account, fetch: call.fetch, baseURL: `${call.url}/v1` });
    return client.messages.create(chat(call));
  },
  google: generate(false),
  "google-vertex": generate(true),
  "google-interactions": interact(false),
  "google-vertex-interactions": interact(true),
  groq: (call) =>
    new Groq({ apiKey, fetch: call.fetch, baseURL: call.url }).chat.completions.create(chat(call)),
  cerebras: (call) => {
    const client = new Cerebras({ apiKey, fetch: call.fetch, baseURL: call.url, warmTCPConnection: false });
    return client.chat.completions.create(chat(call));
  },
  mistral: (call) => mistral(call).chat[call.stream ? "stream" : "complete"]({ model: call.model, messages }),
  "mistral-fim": (call) =>
    mistral(call).fim[call.stream ? "stream" : "complete"]({ model: call.model, prompt }),
  "mistral-conversations": (call) =>
    mistral(call).beta.conversations[call.stream ? "startStream" : "start"]({
      model: call.model,
      inputs: prompt,
    }),
  cohere: cohere(CohereClientV2, { messages }),
  "cohere-v1": cohere(CohereClient, { message: prompt }),
  "azure-inference": azureInference,
  // The default handler needs HTTP/2, which the proxy does not accept.
  aws: aws(() => new NodeHttpHandler()),
  "aws-fetch-handler": aws((customFetch) => new FetchHttpHandler({ customFetch })),
  "vercel-openai": vercel((call) => vercelOpenAI(call).chat(call.model)),
  "vercel-openai-responses": vercel((call) => vercelOpenAI(call).responses(call.model)),
  "vercel-anthropic": vercel(({ url, model, fetch }) =>
    createAnthropic({ apiKey, fetch, baseURL: `${url}/v1` })(model),
  ),
  "vercel-google": vercel(({ url, model, fetch }) =>
    createGoogleGenerativeAI({ apiKey, fetch, baseURL: `${url}/v1beta` })(model),
  ),
  "vercel-vertex-anthropic": vercel(({ url, model, fetch }) => {
    const baseURL = `${url}/v1/projects/p/locations/us-east5/publishers/anthropic/models`;
    return createVertexAnthropic({ baseURL, fetch, generateAuthToken: async () => apiKey })(model);
  }),
};
