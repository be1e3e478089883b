//! The switch of one machine. Once it is off, every device refuses everything, and the machine's process reaches nobody.
//!
//! Steps are counted over all its devices and clients, so one number names a moment of a process's life.

use holdfast_objstore_base::sim::SimDisk;
use holdfast_objstore_base::told::Told;
use parking_lot::Mutex;

#[derive(Default)]
pub struct Power {
    state: Mutex<State>,
    off: Told<bool>,
}

#[derive(Default)]
struct State {
    steps: u64,
    cut_at: Option<u64>,
    on_cut: Vec<Box<dyn FnOnce() + Send>>,
}

impl Power {
    pub fn connect(&self, disk: SimDisk) {
        self.on_cut(move || disk.cut_now());
    }

    /// `effect` happens at the very step at which the power goes.
    pub fn on_cut(&self, effect: impl FnOnce() + Send + 'static) {
        if self.is_off() { effect() } else { self.state.lock().on_cut.push(Box::new(effect)) }
    }

    /// It goes after `steps` more.
    pub fn cut_after(&self, steps: u64) {
        let mut s = self.state.lock();
        s.cut_at = Some(s.steps + steps);
    }

    pub fn step(&self) {
        let due = {
            let mut s = self.state.lock();
            s.steps += 1;
            s.cut_at.is_some_and(|at| s.steps > at)
        };
        if due {
            self.cut();
        }
    }

    pub fn cut(&self) {
        let effects = std::mem::take(&mut self.state.lock().on_cut);
        effects.into_iter().for_each(|effect| effect());
        self.off.tell(|off| *off = true);
    }

    pub fn is_off(&self) -> bool {
        self.off.get()
    }

    pub async fn gone(&self) {
        self.off.until(|off| off.then_some(())).await
    }

    /// `None` if the power goes before `work` has ended.
    pub async fn during<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            () = self.gone() => None,
            done = work => (!self.is_off()).then_some(done),
        }
    }

    pub fn steps(&self) -> u64 {
        self.state.lock().steps
    }
}
