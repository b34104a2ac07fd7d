
#[test]
fn a_signal_during_the_release_is_followed_by_no_new_candidacy() {
    let server = fencepost_servers::RedisServer::start();
    let world = World::on(server.url());
    let mut leader = world.elect(&[], LEAD);
    let (command, _) = pid_and_term(&mut leader);
    server.freeze();
    rustix::process::kill_process(command, Signal::KILL).unwrap();
    assert!(ends_within(command, LONG));
    std::thread::sleep(std::time::Duration::from_millis(300)); // nothing shows that the release has begun
    leader.signal(Signal::TERM);
    server.thaw();
    let said = leader.ended().stderr;
    assert!(!said.contains("candidate again"), "{said}");
}
