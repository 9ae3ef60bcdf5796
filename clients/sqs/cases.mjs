// What the cases in JavaScript share. The SDK verifies the MD5 digest of each body.
import { SQS } from "@aws-sdk/client-sqs";

export const sqs = new SQS();

/** Runs the cases, which are the methods of an object. */
export async function run(cases) {
  const outcome = async ([name, test]) => {
    try {
      await test();
      console.log(`ok ${name}`);
    } catch (error) {
      console.error(error);
      console.log(`FAILED ${name}`);
    }
  };
  await Promise.all(Object.entries(cases).map(outcome));
  sqs.destroy();
}

export async function create(QueueName, attributes = {}) {
  const Attributes = { ...attributes, ...(QueueName.endsWith(".fifo") && { FifoQueue: "true" }) };
  return (await sqs.createQueue({ QueueName, Attributes })).QueueUrl;
}

export async function attributes(QueueUrl) {
  return (await sqs.getQueueAttributes({ QueueUrl, AttributeNames: ["All"] })).Attributes;
}

/** Returns the number of messages that are visible, and of those that are in flight. */
export async function counts(url) {
  const found = await attributes(url);
  return [found.ApproximateNumberOfMessages, found.ApproximateNumberOfMessagesNotVisible].map(Number);
}

export async function redrivePolicy(url, maxReceiveCount) {
  return JSON.stringify({ deadLetterTargetArn: (await attributes(url)).QueueArn, maxReceiveCount });
}

export async function receive(QueueUrl, WaitTimeSeconds = 20) {
  const options = { MaxNumberOfMessages: 10, VisibilityTimeout: 600, MessageSystemAttributeNames: ["All"] };
  return (await sqs.receiveMessage({ QueueUrl, WaitTimeSeconds, ...options })).Messages ?? [];
}

export const bodies = (messages) => messages.map((message) => message.Body);
