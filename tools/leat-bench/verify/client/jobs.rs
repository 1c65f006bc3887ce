//! The consumer of a work queue with order per key, and the target of its dead letters.

use leat::verify::{Answer, ConsumerId, Filter, Request};
use serde_json::{Value, json};

use super::consumers::consumer_name;
use super::{Client, unexpected};
use crate::failure::{Failure, Outcome};

/// That consumer.
pub(in crate::verify) const WORKERS: ConsumerId = 0;

impl Client {
    /// Creates the consumer, and returns whether the server heeds its settings.
    pub(in crate::verify) async fn create_workers(&mut self) -> Outcome<bool> {
        expect_done(self.configure(WORKERS, &Filter::All).await?)?;
        self.stream.consumers.replace(vec![WORKERS]);
        Ok(self.consumer_info(WORKERS).await?["config"]["metadata"]["_nats.leat.order_by"].is_string())
    }

    pub(in crate::verify) async fn create_target(&mut self) -> Outcome<()> {
        self.set_target(Request::OpenTarget, "CREATE", self.target_config()).await
    }

    pub(in crate::verify) async fn open_target(&mut self) -> Outcome<()> {
        self.set_target(Request::OpenTarget, "UPDATE", self.target_config()).await
    }

    /// Lets the target refuse all dead letters. A limit of their number would remove some if it took effect late.
    pub(in crate::verify) async fn close_target(&mut self) -> Outcome<()> {
        let mut config = self.target_config();
        if self.rng.bool() {
            config["metadata"] = json!({});
        } else {
            config["max_msg_size"] = 1.into();
        }
        self.set_target(Request::CloseTarget, "UPDATE", config).await
    }

    /// Opens the target, since a closing without an answer may take effect at any time. Returns whether the queue is empty.
    pub(super) async fn let_jobs_leave(&mut self) -> Outcome<bool> {
        let is_empty = self.state_of(&self.stream.name.clone(), "messages").await? == 0;
        if !is_empty {
            self.open_target().await?;
        }
        Ok(is_empty)
    }

    /// Reads all of the target from its leader.
    pub(in crate::verify) async fn read_dead_letters(&mut self, target: &str) -> Outcome<()> {
        let (op, mut letters) = (self.begin(Request::ReadDeadLetters), Vec::new());
        for seq in 1..=self.state_of(target, "last_seq").await? {
            let answer = self.api(&format!("STREAM.MSG.GET.{target}"), &json!({"seq": seq})).await?;
            let letter = self.stream.history.borrow().recognise_dead_letter(&consumer_name(WORKERS), &answer);
            letters.push(letter.ok_or_else(|| unexpected(&answer))?);
        }
        self.stream.finish(op, Answer::DeadLetters(letters));
        Ok(())
    }

    async fn state_of(&mut self, stream: &str, count: &str) -> Outcome<u64> {
        let info = self.api(&format!("STREAM.INFO.{stream}"), &Value::Null).await?;
        info["state"][count].as_u64().ok_or_else(|| unexpected(&info))
    }

    fn target_config(&self) -> Value {
        self.stream.history.borrow().target_config(self.stream.target.replicas.into())
    }

    async fn set_target(&mut self, request: Request, verb: &str, config: Value) -> Outcome<()> {
        let call = format!("STREAM.{verb}.{}", self.stream.history.borrow().target());
        expect_done(self.change(request, &call, &config).await?)
    }
}

fn expect_done(answer: Answer) -> Outcome<()> {
    if answer == Answer::Done { Ok(()) } else { Err(Failure::new(answer.to_string())) }
}
