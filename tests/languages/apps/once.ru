# The API of docs/behind-a-gate.md. RECIPE is the directory with the files of that page.
require "action_controller/railtie"
require "active_record"
%w[once handled_request].each { |name| require "#{ENV.fetch("RECIPE")}/#{name}" }

class Till < Rails::Application
  config.eager_load = false
  config.hosts.clear
  config.logger = Logger.new($stderr, level: :warn)
  config.secret_key_base = "0" * 64
  routes.append do
    post "/payments", to: "payments#create"
    post "/sweep", to: "payments#sweep"
    post "/sql", to: "payments#sql"
  end
end

class Payment < ActiveRecord::Base; end

class ApplicationController < ActionController::API
  rescue_from(ActiveRecord::RecordNotUnique) { head 409 }
end

class PaymentsController < ApplicationController
  include Once
  around_action { |_, action| ActiveRecord::Base.connection_pool.with_connection { action.call } }

  def create
    once("payment.created") do
      payment = Payment.transaction { Payment.create!(ref: params[:ref]).tap { at("service") } }
      at("before")
      payment
    end
    at("after")
  end

  def sweep
    HandledRequest.sweep
    head :ok
  end

  def sql
    render json: ActiveRecord::Base.connection.exec_query(request.raw_post).to_a
  end

  private

  def at(moment)
    Process.kill("KILL", Process.pid) if request.headers["X-Die"] == moment
    Payment.connection.execute("SELECT * FROM missing") if request.headers["X-Fail"] == moment
    raise "the job queue is down" if request.headers["X-Raise"] == moment
    raise ActiveRecord::Rollback if request.headers["X-Roll-Back"] == moment
    Payment.create!(id: Payment.last.id) if request.headers["X-Duplicate"] == moment
    head 402 if request.headers["X-Render"] == moment
    sleep 1 if request.headers["X-Linger"] == moment
  end
end

ActiveRecord::Base.establish_connection(ENV.fetch("DATABASE_URL"))
run Till.initialize!
